//! Slows down a crowd of readers.
//!
//! Clients that poll come back as soon as they have an answer or a refusal, and each return costs a handshake. A node that serves
//! them at once has no processor time left, and every step of every request waits. In a crowd, the costly reads therefore form a
//! line and wait without any cost. Changes and small reads do not pass through here, and find a node that is quick.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

use crate::read_queue::{Busy, too_many};

/// So many reads for each lane make a crowd. Fewer reads begin at once, and equal ones can share a report.
const CROWD: usize = 16;
/// So many large reads bypass the line. Otherwise a crowd of small reads could keep an operator out for good.
const FEW_LARGE: usize = 4;
/// A read holds up the line for at most this long. After that it probably waits for another node or for its client.
const LONGEST_TURN: Duration = Duration::from_millis(250);
/// A small read goes ahead after this time, even if its turn has not come.
const SMALL_WAITS: Duration = Duration::from_millis(500);
/// A large read that begins later than this could not end within a second.
const LARGE_BEGINS_WITHIN: Duration = Duration::from_millis(200);
/// A large read is refused when its turn comes too late, or after this time. An earlier refusal would only bring its client back sooner.
const LARGE_WAITS: Duration = Duration::from_millis(650);
/// A large answer that is ready later than this could not be sent and printed within a second, if many others compete with it.
const LARGE_READY_WITHIN: Duration = Duration::from_millis(350);

/// How much work a read is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadSize {
    /// The sums for `status`, or the last lines of a few logs.
    Small,
    /// A report on many members, or a long log.
    Large,
}

/// The line of a node's costly reads.
#[derive(Debug)]
pub(super) struct ReadPacer {
    lanes: Arc<Semaphore>,
    crowd: usize,
    /// Each read that waits or runs holds a clone of the counter for its size.
    small: Arc<()>,
    large: Arc<()>,
}

/// The permission to begin a read.
#[derive(Debug)]
pub(super) struct Pass {
    /// The time from which further waits of this read count.
    pub(super) asked: Instant,
    _lane: Option<OwnedSemaphorePermit>,
    _counted: Arc<()>,
}

impl ReadPacer {
    /// A line from which so many reads run at a time.
    pub(super) fn new(lanes: usize) -> Self {
        Self {
            lanes: Arc::new(Semaphore::new(lanes)),
            crowd: CROWD * lanes,
            small: Arc::default(),
            large: Arc::default(),
        }
    }

    /// Waits until a read may begin. `arrived` is when its client first reached this node.
    pub(super) async fn enter(&self, size: ReadSize, arrived: Instant) -> Result<Pass, Busy> {
        let [small, large] = [&self.small, &self.large].map(|counter| Arc::strong_count(counter) - 1);
        let (counted, limit) = match size {
            ReadSize::Small => (self.small.clone(), SMALL_WAITS),
            ReadSize::Large => (self.large.clone(), LARGE_WAITS),
        };
        if small + large < self.crowd || (size == ReadSize::Large && large < FEW_LARGE) {
            return Ok(Pass { _counted: counted, ..Pass::free() });
        }
        let lane = timeout_at(arrived + limit, self.lanes.clone().acquire_owned()).await.ok().and_then(Result::ok);
        if size == ReadSize::Large && arrived.elapsed() > LARGE_BEGINS_WITHIN {
            return Err(too_many());
        }
        Ok(Pass { asked: arrived, _lane: lane, _counted: counted })
    }

    /// Waits for the steps before a large answer, and gives up if they end late while further large reads keep coming.
    ///
    /// The line cannot do this. If a crowd comes all at once, its first reads have begun before the node sees that it is a crowd.
    /// If no further reads come, the late ones are answered. The limit on transfers then keeps their cost low.
    pub(super) async fn unless_late<T>(&self, arrived: Instant, steps: impl Future<Output = T>) -> Result<T, Busy> {
        let late = arrived + LARGE_READY_WITHIN;
        let check = || match Instant::now() >= late && Arc::strong_count(&self.large) - 1 > FEW_LARGE {
            true => Err(too_many()),
            false => Ok(()),
        };
        let mut steps = std::pin::pin!(steps);
        let done = match timeout_at(late, &mut steps).await {
            Ok(done) => done,
            Err(_) => {
                check()?;
                steps.await
            }
        };
        check().map(|()| done)
    }
}

impl Pass {
    /// A pass for a read that does not count towards a crowd.
    pub(super) fn free() -> Self {
        Self { asked: Instant::now(), _lane: None, _counted: Arc::default() }
    }

    /// Runs the read, and lets the next one begin when it has ended or takes too long.
    pub(super) async fn during<T>(self, read: impl Future<Output = T>) -> T {
        holding(self, LONGEST_TURN, read).await
    }
}

/// Runs `work` to its end, and keeps `permit` during the first `limit` of it.
pub(super) async fn holding<T>(permit: impl Sized, limit: Duration, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    if let Ok(done) = timeout(limit, &mut work).await {
        return done;
    }
    drop(permit);
    work.await
}

#[cfg(test)]
mod tests;
