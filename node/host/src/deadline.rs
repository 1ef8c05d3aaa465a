//! Ends a wait at a deadline, or a task when the node stops.

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// Returns at the deadline. If there is none, it never returns.
pub async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Runs `task` until `stop`. The task is then dropped wherever it waits, and takes no further step.
pub fn until_stopped<F: Future>(stop: &CancellationToken, task: F) -> impl Future<Output = ()> + use<F> {
    let stop = stop.clone();
    async move {
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            _ = task => {}
        }
    }
}
