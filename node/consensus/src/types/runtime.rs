//! Tokio as openraft's runtime, with one change: a call can take itself out of openraft's deadline.
//!
//! Openraft gives a vote one election timeout and a heartbeat one interval, and it has no setting for either. But a vote includes
//! an fsync, and a heartbeat may wait in the queue of a link. [`crate::raft::network`] sets better limits for both.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use openraft::impls::TokioRuntime;
use openraft::{AsyncRuntime, OptionalSend};

thread_local! {
    /// Whether the work that a [`Deadline`] has just polled is waiting inside [`with_own_limit`].
    static HAS_OWN_LIMIT: Cell<bool> = const { Cell::new(false) };
}

/// Runs a call that ends by itself. Openraft's deadline around it does not apply meanwhile.
pub(crate) async fn with_own_limit<T>(call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    poll_fn(|context| {
        let polled = call.as_mut().poll(context);
        HAS_OWN_LIMIT.set(polled.is_pending());
        polled
    })
    .await
}

/// A future with one of openraft's deadlines.
#[derive(Debug)]
pub struct Deadline<F> {
    work: Pin<Box<F>>,
    end: Pin<Box<tokio::time::Sleep>>,
}

impl<F: Future> Future for Deadline<F> {
    type Output = io::Result<F::Output>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        HAS_OWN_LIMIT.set(false);
        match self.work.as_mut().poll(context) {
            Poll::Ready(done) => Poll::Ready(Ok(done)),
            Poll::Pending if HAS_OWN_LIMIT.get() => Poll::Pending,
            Poll::Pending => self.end.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into())),
        }
    }
}

/// The runtime of Raft.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = io::Error;
    type Timeout<R, F: Future<Output = R> + OptionalSend> = Deadline<F>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn timeout<R, F: Future<Output = R> + OptionalSend>(limit: Duration, work: F) -> Deadline<F> {
        Deadline { work: Box::pin(work), end: Box::pin(Self::sleep(limit)) }
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(end: Self::Instant, work: F) -> Deadline<F> {
        Deadline { work: Box::pin(work), end: Box::pin(Self::sleep_until(end)) }
    }

    fn spawn<F>(task: F) -> Self::JoinHandle<F::Output>
    where
        F: Future + OptionalSend + 'static,
        F::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(task)
    }

    fn sleep(time: Duration) -> Self::Sleep {
        TokioRuntime::sleep(time)
    }

    fn sleep_until(end: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(end)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, work: F) -> T {
        self.0.block_on(work)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_deadline_ends_all_work_but_a_call_with_its_own_limit() {
        let (short, long) = (Duration::from_secs(1), Duration::from_secs(9));
        assert!(Runtime::timeout(short, with_own_limit(sleep(long))).await.is_ok());
        assert!(Runtime::timeout(short, sleep(long)).await.is_err());
        let hangs_afterwards = async {
            with_own_limit(sleep(long)).await;
            sleep(long).await;
        };
        assert!(Runtime::timeout(short, hangs_afterwards).await.is_err());
    }
}
