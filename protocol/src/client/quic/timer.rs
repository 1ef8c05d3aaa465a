//! The timer of a connection. Most of an idle node's CPU time goes into waking up, so this timer avoids two needless wakeups.
//!
//! - If tokio's timer is moved to a later time, it still wakes the thread at the old one. This one is cancelled and made anew.
//! - A connection for heartbeats would wake up between any two of them to acknowledge the answer. Its timer fires late, so that the
//!   next heartbeat carries the acknowledgement. A lost heartbeat needs no quick repetition, because the next one replaces it.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use quinn::AsyncTimer;
use tokio::time::{Sleep, sleep_until};

use super::Purpose;

tokio::task_local! {
    /// How late the timers of this task may fire.
    static SLACK: Duration;
}

/// An acknowledgement is due after 25 ms. Together they cover a heartbeat in a LAN and the 64 ms by which tokio may wake up early.
const HEARTBEAT_SLACK: Duration = Duration::from_millis(95);
/// Timers that are nearer than this pace packets, and are always exact.
const NEAR: Duration = Duration::from_millis(10);

impl Purpose {
    /// Gives each connection that `connecting` dials or accepts the timer for this purpose.
    pub async fn timing<T>(self, connecting: impl Future<Output = T>) -> T {
        SLACK.scope(if self == Self::Heartbeats { HEARTBEAT_SLACK } else { Duration::ZERO }, connecting).await
    }
}

/// Starts the task that drives a connection. It inherits the slack of the caller.
pub(super) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(SLACK.scope(slack(), task));
}

#[derive(Debug)]
pub(super) struct Timer(Pin<Box<Sleep>>);

impl Timer {
    pub(super) fn new(at: Instant) -> Self {
        Self(Box::pin(sleep(at)))
    }
}

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        self.0.set(sleep(at));
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.0.as_mut(), context)
    }
}

fn sleep(at: Instant) -> Sleep {
    let slack = slack();
    let is_exact = slack.is_zero() || at < Instant::now() + NEAR;
    sleep_until(if is_exact { at } else { at + slack }.into())
}

fn slack() -> Duration {
    SLACK.try_with(|slack| *slack).unwrap_or_default()
}
