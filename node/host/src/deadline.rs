//! Provides helpers that end a wait at a deadline, and that end a task when the node stops.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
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
///
/// The result is boxed, so that the compiler builds tokio's task code only once for all these tasks.
pub fn until_stopped(stop: &CancellationToken, task: impl Future + Send + 'static) -> BoxFuture<'static, ()> {
    boxed_until_stopped(stop.clone(), task.map(drop).boxed())
}

fn boxed_until_stopped(stop: CancellationToken, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = task => {}
        }
    })
}
