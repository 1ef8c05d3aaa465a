//! Long reads wait for each other here, and run one at a time at a low priority.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::threads::Pool;

/// If this many other callers come while one waits, the node is overrun and not merely slow.
const CROWD: usize = 4;

/// Why a node cannot answer now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Busy(pub String);

/// A queue of long reads. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ReadQueue {
    patience: Duration,
    turn: Arc<Semaphore>,
    state: Arc<Mutex<QueueState>>,
}

/// When a question came.
#[derive(Debug)]
pub struct Arrival(Instant);

#[derive(Debug, Default)]
struct QueueState {
    /// The shared reads that have not begun, by their questions.
    waiting: HashMap<Vec<u8>, watch::Receiver<Option<Result<Bytes, Busy>>>>,
    /// How long the last read took.
    took: Duration,
    /// When the last [`CROWD`] questions came.
    arrivals: VecDeque<Instant>,
}

impl ReadQueue {
    /// A queue that refuses a read if it cannot begin within `patience`. A lone caller gets its answer however
    /// long the read takes. If many others come meanwhile, it is refused after half as much time again.
    pub fn new(patience: Duration) -> Self {
        Self { patience, turn: Arc::new(Semaphore::new(1)), state: Arc::default() }
    }

    /// Runs a read in its turn.
    ///
    /// # Errors
    /// The turn did not come in time.
    pub async fn alone<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> Result<T, Busy> {
        Ok(self.run(self.turn().await?, read).await)
    }

    /// Notes a question for [`Self::shared`]. The time that the caller needs to prepare its read counts as waiting.
    pub fn arrive(&self) -> Arrival {
        self.arrive_since(Instant::now())
    }

    /// Works like [`Self::arrive`] for a question that has been waiting since `asked`.
    pub fn arrive_since(&self, asked: Instant) -> Arrival {
        let (now, arrivals) = (Instant::now(), &mut self.state().arrivals);
        if arrivals.len() == CROWD {
            arrivals.pop_front();
        }
        arrivals.push_back(now);
        Arrival(asked)
    }

    /// Runs a read once for all callers that wait with the same question. Nobody joins a read that has begun, so an answer is never
    /// older than its question if `read` fetches the state itself.
    ///
    /// # Errors
    /// The turn would not come in time, or `read` refuses.
    pub async fn shared(
        &self,
        arrival: Arrival,
        question: Vec<u8>,
        read: impl FnOnce() -> Result<Bytes, Busy> + Send + 'static,
    ) -> Result<Bytes, Busy> {
        let mut answer = self.join(question, read)?;
        let limit = self.patience * 3 / 2;
        // On a slow network the preparation takes all of the time, and the read must still have a chance.
        let late = (arrival.0 + limit).max(Instant::now() + self.patience / 2);
        let is_late = timeout_at(late, answer.wait_for(Option::is_some)).await.is_err();
        if is_late && self.state().arrivals.iter().filter(|at| at.elapsed() < limit).count() == CROWD {
            return Err(too_many());
        }
        let answer = answer.wait_for(Option::is_some).await.ok().and_then(|answer| answer.clone());
        answer.unwrap_or_else(|| Err(Busy("a read broke off, and the log of the node says why".into())))
    }

    fn join(
        &self,
        question: Vec<u8>,
        read: impl FnOnce() -> Result<Bytes, Busy> + Send + 'static,
    ) -> Result<watch::Receiver<Option<Result<Bytes, Busy>>>, Busy> {
        let mut state = self.state();
        if let Some(answer) = state.waiting.get(&question) {
            return Ok(answer.clone());
        }
        if state.took.mul_f64(state.waiting.len() as f64) > self.patience {
            return Err(too_many());
        }
        let (tell, answer) = watch::channel(None);
        state.waiting.insert(question.clone(), answer.clone());
        let queue = self.clone();
        tokio::spawn(async move {
            let turn = queue.turn().await;
            queue.state().waiting.remove(&question);
            tell.send_replace(Some(async { queue.run(turn?, read).await }.await));
        });
        Ok(answer)
    }

    async fn turn(&self) -> Result<OwnedSemaphorePermit, Busy> {
        timeout(self.patience, self.turn.clone().acquire_owned()).await.ok().and_then(Result::ok).ok_or_else(too_many)
    }

    async fn run<T: Send + 'static>(&self, turn: OwnedSemaphorePermit, read: impl FnOnce() -> T + Send + 'static) -> T {
        let began = Instant::now();
        // The turn lasts as long as the read does, even if the caller gives up.
        let (done, _turn) = Pool::Read.blocking(move || (read(), turn)).await;
        self.state().took = began.elapsed();
        done
    }

    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The refusal of a large read that could not begin in time.
pub fn too_many() -> Busy {
    Busy("too many large reads are waiting".into())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    /// Begins a read that lasts until the result is dropped.
    async fn occupy(queue: &ReadQueue) -> mpsc::Sender<()> {
        let ((end, ended), (begin, begun)) = (mpsc::channel(), oneshot::channel());
        let read = move || {
            begin.send(()).unwrap();
            _ = ended.recv();
            Ok("old".into())
        };
        queue.join(vec![1], read).unwrap();
        begun.await.unwrap();
        end
    }

    #[tokio::test]
    async fn equal_questions_share_one_read_that_begins_after_them() {
        let queue = ReadQueue::new(Duration::from_secs(60));
        let running = occupy(&queue).await;
        let ask = |question: u8, answer: &'static str| {
            queue.shared(queue.arrive(), vec![question], move || Ok(answer.into()))
        };
        let (first, second, other, ()) =
            tokio::join!(biased; ask(1, "new"), ask(1, "not read"), ask(2, "other"), async { drop(running) });
        assert_eq!([first, second, other], ["new", "new", "other"].map(|text| Ok(text.into())));
    }

    #[tokio::test]
    async fn a_slow_read_is_refused_only_if_a_crowd_has_just_come() {
        const PATIENCE: Duration = Duration::from_secs(60);
        let queue = ReadQueue::new(PATIENCE);
        for (crowd_first, expected) in [(true, Ok(Bytes::new())), (false, Err(too_many()))] {
            let crowd = || (0..CROWD).for_each(|_| _ = queue.arrive());
            tokio::time::pause();
            let arrival = queue.arrive();
            crowd_first.then(crowd);
            tokio::time::advance(PATIENCE * 2).await;
            (!crowd_first).then(crowd);

            let (end, ended) = mpsc::channel::<()>();
            let read = move || Ok(ended.recv().map_or(Bytes::new(), |()| "unexpected".into()));
            let mut answer = std::pin::pin!(queue.shared(arrival, vec![1], read));
            assert!(answer.as_mut().now_or_never().is_none());
            tokio::task::yield_now().await;
            tokio::time::advance(PATIENCE / 3).await;
            assert!(answer.as_mut().now_or_never().is_none(), "a read has a chance after a long preparation");
            tokio::time::advance(PATIENCE / 3).await;
            let early = answer.as_mut().now_or_never();
            tokio::time::resume();
            drop(end);
            assert_eq!(if let Some(early) = early { early } else { answer.await }, expected);
        }
    }

    #[tokio::test]
    async fn a_read_is_refused_if_its_turn_does_not_come_in_time() {
        let queue = ReadQueue::new(Duration::from_millis(10));
        let _running = occupy(&queue).await;
        assert_eq!(queue.shared(queue.arrive(), vec![2], || Ok(Bytes::new())).await, Err(too_many()));
        assert_eq!(queue.alone(|| ()).await, Err(too_many()));
    }
}
