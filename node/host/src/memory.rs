//! Determines how much memory this node may use, and divides it into shares.
//!
//! ```text
//!   flag, cgroup, ulimit, machine ──► limits ──► Memory ─┬─► shares for requests, answers and logs: the node says *busy*
//!                                                        └─► capacity for the state ──► the leader: `send` says *full*
//! ```

mod capacity;
mod limits;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

pub use self::capacity::Capacity;
pub use self::limits::MemoryReading;

/// The memory of this process. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Memory(Arc<MemoryState>);

#[derive(Debug)]
struct MemoryState {
    flag: Option<u64>,
    last: Mutex<(Instant, MemoryReading)>,
    /// Bytes that are reserved, for each [`Share`].
    reserved: [AtomicU64; 4],
}

/// A part of the memory for data on its way through the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Share {
    /// Small requests. They have a share of their own, so that messages cannot lock an operator out.
    SmallRequests,
    /// Large requests.
    LargeRequests,
    /// Answers that a client has not taken yet.
    Answers,
    /// Streams of logs and events.
    Streams,
}

/// A reservation of bytes in a share. Dropping it releases them.
#[derive(Debug)]
pub struct Reserved {
    memory: Memory,
    share: Share,
    bytes: u64,
}

impl Memory {
    /// Reads the memory limits of this process. `flag` is the value of `--memory-limit` in bytes.
    pub fn new(flag: Option<u64>) -> Self {
        let last = Mutex::new((Instant::now(), limits::read(flag)));
        Self(Arc::new(MemoryState {
            flag,
            last,
            reserved: Default::default(),
        }))
    }

    /// A recent reading of the memory limit and the usage. Limits may change while the node runs.
    pub fn reading(&self) -> MemoryReading {
        self.reading_within(READING_MAX_AGE)
    }

    fn reading_within(&self, age: Duration) -> MemoryReading {
        let mut last = self.0.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.0.elapsed() >= age {
            *last = (Instant::now(), limits::read(self.0.flag));
        }
        last.1
    }

    /// The bytes of messages that the workers of this node may hold. The node also keeps their text for the workers.
    pub fn for_deliveries(&self) -> u64 {
        (self.reading().usable / 8).max(LEAST_SHARE)
    }

    /// Reserves bytes, unless the share is used up. An empty share accepts a request of any size, so that the node
    /// keeps working.
    pub fn reserve(&self, share: Share, bytes: u64) -> Option<Reserved> {
        let before = self.0.reserved[share as usize].fetch_add(bytes, Ordering::Relaxed);
        let reserved = Reserved {
            memory: self.clone(),
            share,
            bytes,
        };
        let fits =
            before == 0 || before + bytes <= (self.reading_within(LIMIT_MAX_AGE).usable / SHARES).max(LEAST_SHARE);
        fits.then_some(reserved)
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.memory.0.reserved[self.share as usize].fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The size of each share is the memory limit divided by this number.
const SHARES: u64 = 16;
/// The smallest size of a share, in bytes.
const LEAST_SHARE: u64 = 4 << 20;
/// The longest time for which a reading is reused. Incoming messages can fill about 10 MB in this time.
const READING_MAX_AGE: Duration = Duration::from_millis(50);
/// The longest time for which a reservation reuses a reading. Shares depend only on the limit, which rarely changes.
const LIMIT_MAX_AGE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_memory_budget_is_a_sixteenth_of_the_limit_and_independent_of_the_other_budgets() {
        let memory = Memory::new(Some(128 << 20));
        let first = memory.reserve(Share::Answers, 7 << 20).unwrap();
        let _second = memory.reserve(Share::Answers, 1 << 20).unwrap();
        assert!(memory.reserve(Share::Answers, 1).is_none());
        assert!(
            memory.reserve(Share::LargeRequests, 9 << 20).is_some(),
            "one alone always fits"
        );
        drop(first);
        assert!(memory.reserve(Share::Answers, 7 << 20).is_some());
    }
}
