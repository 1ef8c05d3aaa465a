//! Reads that take long. The voter that was asked answers them from its own state, which spares the leader.
//!
//! ```text
//!   line, in a crowd ──► catch up with the leader ──► queue: one report for equal questions ──► a few transfers at a time
//! ```
//!
//! Each step waits only for a moment. After that the node says that it is busy.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_protocol::codec::{self, ANSWER_LIMIT};
use pando_protocol::message::{Answer, Found, Freshness, Query, Reply, ViewAge};
use pando_protocol::rejection::Rejection;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::live::RecentLiveRuns;
use super::pacing::{Pass, ReadPacer, ReadSize, holding};
use super::read::as_of_now;
use super::{NodeApi, reports};
use crate::control::{Control, Published};
use crate::read_queue::{Arrival, Busy, ReadQueue};

/// How long a read may wait for other reads. This leaves time to make and send the answer within a second.
const PATIENCE: Duration = Duration::from_millis(300);
/// Large answers that a node sends at the same time. More would only make each of them slower.
const TRANSFERS: usize = 2;
/// A transfer holds up others for at most this long. After that it is the client that is slow.
const TRANSFER_TURN: Duration = Duration::from_secs(1);
/// A voter that lacks more entries than this refuses at once, so that the client asks another one.
const FAR_BEHIND: u64 = 1_000;

/// The long reads of a node.
#[derive(Debug)]
pub struct LongReads {
    pacer: ReadPacer,
    pub(super) queue: ReadQueue,
    /// The sums for `status`. They are quick, and an operator needs them most if the other queue is full.
    sums: ReadQueue,
    last_sums: watch::Sender<Option<RecentSums>>,
    transfers: Arc<Semaphore>,
    pub(super) live: RecentLiveRuns,
}

/// An answer for `status`, made of a state that is no older than `began`.
#[derive(Debug, Clone)]
struct RecentSums {
    began: Instant,
    view: ViewAge,
    body: Bytes,
}

impl Default for LongReads {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            pacer: ReadPacer::new(cores.div_ceil(2)),
            queue: ReadQueue::new(PATIENCE),
            sums: ReadQueue::new(PATIENCE),
            last_sums: watch::Sender::new(None),
            transfers: Arc::new(Semaphore::new(TRANSFERS)),
            live: RecentLiveRuns::default(),
        }
    }
}

/// The right to send a large answer now.
pub(super) struct Turn(OwnedSemaphorePermit);

impl LongReads {
    /// Waits for a turn to send the answer to a question that came at `asked`.
    pub(super) async fn turn(&self, asked: Instant) -> Result<Turn, Busy> {
        let turn = timeout_at(asked + PATIENCE, self.transfers.clone().acquire_owned()).await.ok().and_then(Result::ok);
        turn.map(Turn).ok_or_else(|| Busy("it is sending too many large answers".into()))
    }

    /// Waits for a turn to send a large log to a client that first reached this node at `arrived`.
    pub(super) async fn turn_for_log(&self, arrived: Instant, asked: Instant) -> Result<Turn, Busy> {
        self.pacer.unless_late(arrived, self.turn(asked)).await?
    }

    /// The last answer for `status`, if its report began after `caught_up` and it says the same about its age.
    fn sums_since(&self, caught_up: Instant, view: &ViewAge) -> Option<Bytes> {
        let last = self.last_sums.borrow();
        last.as_ref().filter(|last| last.began > caught_up && last.view == *view).map(|last| last.body.clone())
    }
}

impl Turn {
    /// Runs the transfer, and passes the turn on when that has ended or takes too long.
    pub(super) async fn during<T>(self, transfer: impl Future<Output = T>) -> T {
        holding(self.0, TRANSFER_TURN, transfer).await
    }
}

impl NodeApi {
    /// Does work that takes long, such as parsing a spec, in the queue of the long reads.
    ///
    /// # Errors
    /// The node is busy.
    pub async fn in_turn<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Rejection> {
        self.reads.queue.alone(work).await.map_err(|busy| self.busy(busy))
    }

    /// Waits until a costly read may begin.
    pub(super) async fn pass(&self, size: ReadSize, arrived: Instant) -> Result<Pass, Rejection> {
        self.reads.pacer.enter(size, arrived).await.map_err(|busy| self.busy(busy))
    }

    /// The encoded answer to a query that takes long, and the time from which the wait for its transfer counts.
    pub(super) async fn read_long(
        &self,
        control: &Control,
        query: Query,
        freshness: Freshness,
        arrived: Instant,
    ) -> Result<(Instant, Bytes), Rejection> {
        if query == Query::Roots {
            return self.read_sums(control, freshness, arrived).await;
        }
        let pass = self.pass(ReadSize::Large, arrived).await?;
        let (queue, asked) = (&self.reads.queue, pass.asked);
        let reading = async {
            let arrival = queue.arrive_since(asked);
            self.report(control, query, self.catch_up(control, freshness).await?, queue, arrival).await
        };
        let in_time = self.reads.pacer.unless_late(arrived, pass.during(reading)).await;
        Ok((asked, in_time.map_err(|busy| self.busy(busy))??))
    }

    /// The sums for `status`. A report that began while this read waited in a crowd is fresh enough for it.
    async fn read_sums(
        &self,
        control: &Control,
        freshness: Freshness,
        arrived: Instant,
    ) -> Result<(Instant, Bytes), Rejection> {
        let view = self.catch_up(control, freshness).await?;
        let caught_up = Instant::now();
        let pass = self.pass(ReadSize::Small, arrived).await?;
        let (queue, asked) = (&self.reads.sums, pass.asked);
        if let Some(body) = self.reads.sums_since(caught_up, &view) {
            return Ok((asked, body));
        }
        let began = Instant::now();
        let body =
            pass.during(self.report(control, Query::Roots, view.clone(), queue, queue.arrive_since(asked))).await?;
        self.reads.last_sums.send_replace(Some(RecentSums { began, view, body: body.clone() }));
        Ok((asked, body))
    }

    async fn report(
        &self,
        control: &Control,
        query: Query,
        view: ViewAge,
        queue: &ReadQueue,
        arrival: Arrival,
    ) -> Result<Bytes, Rejection> {
        let question = codec::encode::<ANSWER_LIMIT>(&(&query, &view))
            .map_err(|error| Rejection::BadRequest(error.to_string()))?;
        let live = self.recent_live_runs(control.cluster(), &query).await;
        let (control, memory) = (control.clone(), self.memory.clone());
        let read = move || {
            let cluster = as_of_now(&control);
            if matches!(query, Query::Tree(None) | Query::Usage(None) | Query::Mailboxes(None)) {
                reports::ensure_memory(&cluster, 3, &memory)?;
            }
            let mut found = reports::find(&cluster, query);
            found.iter_mut().for_each(|found| live.add_to(found));
            Ok(encoded(&found.map(|found| Reply::Found { found, view })))
        };
        queue.shared(arrival, question, read).await.map_err(|busy| self.busy(busy))
    }

    /// Waits until this voter has applied all that the leader had when it was asked. Says how fresh the state here is then.
    pub(super) async fn catch_up(&self, control: &Control, freshness: Freshness) -> Result<ViewAge, Rejection> {
        let Reply::Found { found: Found::Cluster(leader), view } = self.read(Query::Cluster, freshness).await? else {
            return Err(Rejection::Internal("the leader answered another question".into()));
        };
        until_applied(control.published.clone(), leader.applied).await.map_err(|busy| self.busy(busy))?;
        Ok(ViewAge { answered_by: self.own.clone(), ..view })
    }
}

/// Waits a moment until the entry at `index` is applied.
async fn until_applied(mut published: watch::Receiver<Published>, index: u64) -> Result<(), Busy> {
    let is_near = published.borrow().applied.is_some_and(|applied| applied.index + FAR_BEHIND >= index);
    let there = published.wait_for(|now| now.applied.is_some_and(|applied| applied.index >= index));
    if !is_near || !timeout(PATIENCE, there).await.is_ok_and(|there| there.is_ok()) {
        return Err(Busy("it is catching up with the leader".into()));
    }
    Ok(())
}

/// The bytes of an answer, or of the refusal that it is too large.
pub(super) fn encoded(answer: &Answer) -> Bytes {
    let refusal = |_| {
        let what = "the answer has too many bytes, so ask for a single tree".into();
        codec::encode::<ANSWER_LIMIT>(&Answer::Err(Rejection::TooMany { what, limit: ANSWER_LIMIT as u64 }))
    };
    codec::encode::<ANSWER_LIMIT>(answer).or_else(refusal).unwrap_or_default().into()
}

#[cfg(test)]
mod tests;
