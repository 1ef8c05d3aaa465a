//! Timers that spare an idle leader its wakeups. Waking up takes more CPU time than the work that follows.
//!
//! Tokio's timer wakes its thread twice for most deadlines: once to move the deadline within its wheel, and once to fire. The timer
//! for heartbeats therefore uses the kernel directly, and regular chores run right after a heartbeat.

use std::cell::RefCell;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A chore is at most this late. That covers a heartbeat in a LAN and the 64 ms by which tokio may wake up early.
const CHORE_SLACK: Duration = Duration::from_millis(120);
/// Tokio's timers fire about this late. Heartbeats do the same, so that beats can arrive just before them.
const ROUNDING: Duration = Duration::from_millis(1);

thread_local! {
    static CHORES: RefCell<Chores> = RefCell::default();
}

#[derive(Default)]
struct Chores {
    last_heartbeat: Option<Instant>,
    waiting: Vec<(Instant, oneshot::Sender<()>)>,
}

/// The timer for a leader's heartbeats.
#[derive(Debug)]
pub struct HeartbeatTimer(AsyncFd<OwnedFd>);

impl HeartbeatTimer {
    /// A timer on the caller's runtime.
    ///
    /// # Errors
    /// The system refuses a file descriptor.
    #[allow(unsafe_code)]
    pub fn new() -> io::Result<Self> {
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
        // SAFETY: an `OwnedFd` names the same descriptor until it is dropped.
        Ok(Self(unsafe { AsyncFd::register_with_interest(timer, Interest::READABLE) }?))
    }

    /// Waits for the next heartbeat, and starts the chores of this thread that are due then.
    pub async fn sleep(&mut self, pause: Duration) {
        let at = Instant::now() + pause;
        if self.ring(at).await.is_err() {
            tokio::time::sleep_until(at).await;
        }
        let now = Instant::now();
        CHORES.with_borrow_mut(|chores| {
            chores.last_heartbeat = Some(now);
            for (_, chore) in chores.waiting.extract_if(.., |(due, chore)| *due <= now || chore.is_closed()) {
                _ = chore.send(());
            }
        });
    }

    async fn ring(&self, at: Instant) -> io::Result<()> {
        let it_value =
            (at.saturating_duration_since(Instant::now()) + ROUNDING).try_into().map_err(io::Error::other)?;
        timerfd_settime(
            &self.0,
            TimerfdTimerFlags::empty(),
            &Itimerspec { it_interval: Timespec::default(), it_value },
        )?;
        // The first signal may belong to an earlier wait that was given up.
        while Instant::now() < at {
            self.0.readable().await?.clear_ready();
        }
        Ok(())
    }
}

/// Waits until a chore is due. If this thread sends heartbeats, the wait ends with the first heartbeat after that time.
pub async fn chore_at(due: Instant) {
    let now = Instant::now();
    let heartbeat = CHORES.with_borrow_mut(|chores| {
        chores.last_heartbeat.filter(|last| now - *last < CHORE_SLACK)?;
        let (chore, heartbeat) = oneshot::channel();
        chores.waiting.push((due, chore));
        Some(heartbeat)
    });
    match heartbeat {
        Some(heartbeat) => _ = tokio::time::timeout_at(due + CHORE_SLACK, heartbeat).await,
        None => tokio::time::sleep_until(due).await,
    }
}

/// Works like [`chore_at`] for a chore that is due after `pause`.
pub async fn chore_after(pause: Duration) {
    chore_at(Instant::now() + pause).await;
}

#[cfg(test)]
mod tests;
