//! Long reads wait for each other here, and run one at a time at a low priority.
//!
//! A read is refused only if it cannot begin in time. A read that has begun is always answered.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use pando_node_host::threads::Pool;
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::time::timeout;

/// This many different shared reads may wait. A further one is refused at once.
const MOST_WAITING: usize = 1_024;

/// Why a node cannot answer now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Busy(pub String);

/// A queue of long reads. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ReadQueue {
    wait_limit: Duration,
    /// The running read holds this lock, and the others get it in their order.
    lock: Arc<tokio::sync::Mutex<()>>,
    waiting: Arc<Mutex<WaitingReads>>,
}

/// The shared reads that have not begun, by their questions.
type WaitingReads = HashMap<Vec<u8>, watch::Sender<Progress>>;

#[derive(Debug)]
enum Progress {
    Waiting,
    Running,
    Done(Result<Bytes, Busy>),
}

impl ReadQueue {
    /// A queue that refuses a read if it cannot begin within `wait_limit`.
    pub fn new(wait_limit: Duration) -> Self {
        Self {
            wait_limit,
            lock: Arc::default(),
            waiting: Arc::default(),
        }
    }

    /// Runs a read after the earlier ones.
    ///
    /// Fails if the read cannot begin in time.
    pub async fn alone<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> Result<T, Busy> {
        let lock = timeout(self.wait_limit, self.lock.clone().lock_owned())
            .await
            .map_err(|_| too_many())?;
        Ok(run(lock, read).await)
    }

    /// Runs a read once for all callers that wait with the same question. Nobody joins a read that has begun, so an
    /// answer is never older than its question if `read` fetches the state itself.
    ///
    /// Fails if the queue is full or the read cannot begin in time.
    pub async fn shared(
        &self,
        question: Vec<u8>,
        read: impl FnOnce() -> Result<Bytes, Busy> + Send + 'static,
    ) -> Result<Bytes, Busy> {
        let mut progress = self.join(question, Box::new(read))?;
        let begun = progress.wait_for(|now| !matches!(now, Progress::Waiting));
        timeout(self.wait_limit, begun)
            .await
            .map(drop)
            .map_err(|_| too_many())?;
        match progress
            .wait_for(|now| matches!(now, Progress::Done(_)))
            .await
            .as_deref()
        {
            Ok(Progress::Done(answer)) => answer.clone(),
            _ => Err(Busy("a read broke off, and the log of the node says why".into())),
        }
    }

    fn join(
        &self,
        question: Vec<u8>,
        read: Box<dyn FnOnce() -> Result<Bytes, Busy> + Send>,
    ) -> Result<watch::Receiver<Progress>, Busy> {
        let mut waiting = self.waiting();
        if let Some(progress) = waiting.get(&question) {
            return Ok(progress.subscribe());
        }
        if waiting.len() >= MOST_WAITING {
            return Err(too_many());
        }
        let (progress, receiver) = watch::channel(Progress::Waiting);
        waiting.insert(question.clone(), progress.clone());
        let queue = self.clone();
        tokio::spawn(async move {
            let lock = queue.lock.clone().lock_owned().await;
            queue.waiting().remove(&question);
            // This fails if all callers have given up. Nobody needs the read then.
            if progress.send(Progress::Running).is_ok() {
                progress.send_replace(Progress::Done(run(lock, read).await));
            }
        });
        Ok(receiver)
    }

    fn waiting(&self) -> MutexGuard<'_, WaitingReads> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The lock is held as long as the read does, even if the caller gives up.
async fn run<T: Send + 'static>(lock: OwnedMutexGuard<()>, read: impl FnOnce() -> T + Send + 'static) -> T {
    Pool::Read.blocking(move || (read(), lock)).await.0
}

fn too_many() -> Busy {
    Busy("too many large reads are waiting".into())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc;

    use tokio::sync::oneshot;
    use tokio::task::JoinHandle;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    /// Begins a read that lasts until the sender is dropped.
    async fn occupy(queue: &ReadQueue) -> (mpsc::Sender<()>, JoinHandle<Result<Bytes, Busy>>) {
        let (end, ended) = mpsc::channel();
        let (begin, begun) = oneshot::channel();
        let queue = queue.clone();
        let read = move || {
            begin.send(()).unwrap();
            _ = ended.recv();
            Ok("old".into())
        };
        let answer = tokio::spawn(async move { queue.shared(vec![1], read).await });
        begun.await.unwrap();
        (end, answer)
    }

    #[tokio::test]
    async fn identical_queued_queries_share_one_read() {
        let queue = ReadQueue::new(LONG);
        let (running, _) = occupy(&queue).await;
        let ask = |question: u8, answer: &'static str| queue.shared(vec![question], move || Ok(answer.into()));
        let (first, second, other, ()) =
            tokio::join!(biased; ask(1, "new"), ask(1, "not read"), ask(2, "other"), async { drop(running) });
        assert_eq!(
            [first, second, other],
            ["new", "new", "other"].map(|text| Ok(text.into()))
        );
    }

    #[tokio::test]
    async fn a_read_that_cannot_begin_in_time_is_refused_and_never_runs_but_a_slow_one_is_answered() {
        static HAS_RUN: AtomicBool = AtomicBool::new(false);
        let queue = ReadQueue::new(Duration::from_millis(100));
        let (running, slow) = occupy(&queue).await;
        let late = || {
            HAS_RUN.store(true, Ordering::SeqCst);
            Ok(Bytes::new())
        };
        assert_eq!(queue.shared(vec![2], late).await, Err(too_many()));
        assert_eq!(queue.alone(late).await, Err(too_many()));
        drop(running);
        assert_eq!(slow.await.unwrap(), Ok("old".into()));
        let _after_all_others = queue.lock.lock().await;
        assert!(!HAS_RUN.load(Ordering::SeqCst));
    }

    #[tokio::test]
    async fn a_full_read_queue_accepts_only_queries_identical_to_a_queued_one() {
        let queue = ReadQueue::new(LONG);
        let _running = occupy(&queue).await;
        let join = |question: usize| {
            queue
                .join(question.to_le_bytes().into(), Box::new(|| Ok(Bytes::new())))
                .map(drop)
        };
        (0..MOST_WAITING).try_for_each(join).unwrap();
        assert_eq!([join(MOST_WAITING), join(0)], [Err(too_many()), Ok(())]);
    }
}
