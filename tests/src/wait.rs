//! Waits for a condition, with a timeout.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// A look often asks a cluster or starts a program, which takes processor time from the nodes. So the pauses grow during a wait.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

static IS_PRECISE: AtomicBool = AtomicBool::new(false);

/// Makes all waits of this process keep the shortest pause, because their ends are measured.
pub fn be_precise() {
    IS_PRECISE.store(true, Ordering::Relaxed);
}

fn pause_after(waited: Duration) -> Duration {
    if IS_PRECISE.load(Ordering::Relaxed) {
        SHORTEST_PAUSE
    } else {
        (waited / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)
    }
}

/// Looks at `look` until `is_there` says yes, and returns what was seen then.
///
/// # Panics
/// After `limit`, with `what` was waited for and what was seen last.
pub async fn wait_until<T: Debug>(
    what: &str,
    limit: Duration,
    mut look: impl AsyncFnMut() -> T,
    is_there: impl Fn(&T) -> bool,
) -> T {
    let began = Instant::now();
    loop {
        let seen = look().await;
        if is_there(&seen) {
            return seen;
        }
        assert!(
            began.elapsed() < limit,
            "waited {limit:?} for {what}; last seen: {seen:#?}"
        );
        tokio::time::sleep(pause_after(began.elapsed())).await;
    }
}

/// Lets time pass: what is waited for is that something does *not* happen meanwhile.
pub async fn pass(time: Duration) {
    tokio::time::sleep(time).await;
}

/// [`wait_until`] without a runtime.
///
/// # Panics
/// After `limit`, with `what` was waited for and what was seen last.
pub fn wait_until_blocking<T: Debug>(
    what: &str,
    limit: Duration,
    mut look: impl FnMut() -> T,
    is_there: impl Fn(&T) -> bool,
) -> T {
    let began = Instant::now();
    loop {
        let seen = look();
        if is_there(&seen) {
            return seen;
        }
        assert!(
            began.elapsed() < limit,
            "waited {limit:?} for {what}; last seen: {seen:#?}"
        );
        std::thread::sleep(pause_after(began.elapsed()));
    }
}
