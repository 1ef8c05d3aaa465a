//! Tells whether the connections of a run are idle, as those of keep-alive clients mostly are.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Connections count as idle after at least this long without activity.
const QUIET: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The flag that the client sent the last bytes, so it probably waits for an answer.
const ASKED: u8 = 1;
/// The flag that bytes of the child are still being sent to the client, which may read slowly.
const ANSWERING: u8 = 2;

/// The traffic of all connections of a run.
#[derive(Debug)]
pub struct RunTraffic {
    began: Instant,
    /// The milliseconds from `began` to the last activity.
    last: AtomicU64,
    /// The number of connections that are in the middle of an exchange.
    busy: AtomicUsize,
}

impl Default for RunTraffic {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            last: AtomicU64::new(0),
            busy: AtomicUsize::new(0),
        }
    }
}

impl RunTraffic {
    /// Waits until the run's connections are idle: no client waits for an answer, and no byte has moved for a while.
    /// That quiet period is a fifth of the drain timeout `drain`, and at least 1 s. It grows with the timeout because a
    /// user who sets a long timeout probably expects long pauses in the middle of an answer.
    pub async fn until_idle(&self, drain: Duration) {
        let quiet = QUIET.max(drain / 5);
        let last = || self.began + Duration::from_millis(self.last.load(Ordering::SeqCst));
        while self.busy.load(Ordering::SeqCst) > 0 || last().elapsed() < quiet {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn note_activity(&self) {
        self.last
            .store(self.began.elapsed().as_millis() as u64, Ordering::SeqCst);
    }
}

/// Tracks whether one connection to a child is busy. Its updates are not atomic, so only one task may call its methods.
#[derive(Debug, Default)]
pub struct ConnectionTraffic {
    run: Arc<RunTraffic>,
    state: AtomicU8,
}

impl ConnectionTraffic {
    pub(super) fn new(run: Arc<RunTraffic>) -> Self {
        run.note_activity();
        Self {
            run,
            state: AtomicU8::new(0),
        }
    }

    /// Notes that bytes of the client are about to go to the child.
    pub fn client_sends(&self) {
        self.change(|state| state | ASKED);
    }

    /// Notes that bytes of the child are about to go to the client.
    pub fn child_sends(&self) {
        self.change(|_| ANSWERING);
    }

    /// Notes that the child's bytes have been passed on to the client.
    pub fn answer_passed(&self) {
        self.change(|state| state & !ANSWERING);
    }

    fn change(&self, change: impl FnOnce(u8) -> u8) {
        self.run.note_activity();
        self.set(change(self.state.load(Ordering::Relaxed)));
    }

    fn set(&self, new: u8) {
        match (self.state.swap(new, Ordering::Relaxed), new) {
            (0, 1..) => _ = self.run.busy.fetch_add(1, Ordering::SeqCst),
            (1.., 0) => _ = self.run.busy.fetch_sub(1, Ordering::SeqCst),
            _ => {}
        }
    }
}

impl Drop for ConnectionTraffic {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_not_idle_while_an_answer_is_awaited_or_on_its_way() {
        let run = Arc::<RunTraffic>::default();
        let is_idle_within = async |time| timeout(time, run.until_idle(QUIET)).await.is_ok();
        let connection = ConnectionTraffic::new(run.clone());
        assert!(!is_idle_within(QUIET / 2).await && is_idle_within(QUIET).await);
        connection.client_sends();
        assert!(!is_idle_within(QUIET * 60).await);
        connection.child_sends();
        assert!(!is_idle_within(QUIET * 60).await);
        connection.answer_passed();
        assert!(!is_idle_within(QUIET / 2).await && is_idle_within(QUIET).await);
        connection.client_sends();
        drop(connection);
        assert!(is_idle_within(QUIET * 2).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_longer_drain_timeout_lengthens_the_silence_after_which_connections_count_as_idle() {
        for (drain, quiet) in [(1, 1), (5, 1), (30, 6)] {
            let traffic = RunTraffic::default();
            traffic.until_idle(Duration::from_secs(drain)).await;
            assert_eq!(traffic.began.elapsed().as_secs(), quiet);
        }
    }
}
