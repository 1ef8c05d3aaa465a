//! How many messages a fast worker gets beyond its prefetch.
//!
//! Each result and each delivery goes through the Raft log. A fast worker would finish its prefetched messages long
//! before more arrive, so its node buffers further messages for it. A slow worker gets no such buffer, because other
//! workers could handle those messages sooner.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A node buffers as many extra messages for a worker as that worker finishes in this time. The time covers a few round
/// trips through the Raft log, so the worker stays busy until the next delivery arrives.
pub const AHEAD_FOR: Duration = Duration::from_millis(25);
/// The most messages that a node buffers for one worker beyond its prefetch. If the node is lost, Pando cannot tell
/// which of them the worker had started, and must suspect them all of causing the loss. This limit keeps their number
/// small.
pub const MOST_AHEAD: u32 = 1_000;
/// A worker's measured speed expires after about this long without a finished message. The worker may be stuck, so it
/// then gets no messages beyond its prefetch. They would only wait on its node, while other workers could handle them.
const REST: Duration = AHEAD_FOR.saturating_mul(4);

/// Measures how quickly one run of a worker finishes messages. A fast run gets messages beyond its prefetch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pace {
    /// The cluster time at which the current measurement of the worker's speed began.
    pub since: Duration,
    /// The number of messages that the worker has finished since the time `since`.
    pub settled: u32,
    /// The number of messages that the run gets beyond its prefetch.
    pub ahead: u32,
    /// Whether the worker's speed is known, usually because it has been measured for at least `AHEAD_FOR` (25 ms).
    pub known: bool,
}

impl Pace {
    /// Begins to measure the speed of a worker that becomes ready at `now`. It gets no messages beyond its prefetch
    /// yet.
    pub fn new(now: Duration) -> Self {
        Self { since: now, settled: 0, ahead: 0, known: false }
    }

    /// The pace of a worker that has proved too slow: its node has returned buffered messages that the worker never
    /// started. Such a worker gets nothing beyond its prefetch until it has been measured again.
    pub fn slow(now: Duration) -> Self {
        Self { known: true, ..Self::new(now) }
    }

    /// Counts one message that the worker has finished. Once `AHEAD_FOR` (25 ms) has passed, this uses the measured
    /// rate to recompute `ahead`, the number of messages that the worker gets beyond its prefetch, and begins a new
    /// measurement.
    pub fn settle(&mut self, now: Duration) {
        self.settled = self.settled.saturating_add(1);
        let passed = now.saturating_sub(self.since);
        if passed >= AHEAD_FOR {
            let ahead = u128::from(self.settled) * AHEAD_FOR.as_nanos() / passed.as_nanos();
            let ahead = u32::try_from(ahead).unwrap_or(u32::MAX).min(MOST_AHEAD);
            *self = Self { since: now, settled: 0, ahead, known: true };
        } else if !self.known {
            // A new worker need not wait for its first measurement to end: it gets one extra message for each that it
            // has finished. Later measurements must run to their end, because a short burst would overstate the
            // worker's speed.
            self.ahead = self.settled.min(MOST_AHEAD);
        }
    }

    /// Measures the worker's speed afresh if the last measurement is out of date. Call this when an idle worker gets a
    /// message.
    pub fn begin(&mut self, now: Duration) {
        if self.is_stale(now) {
            *self = Self::new(now);
        }
    }

    /// Whether the worker has finished no message for about 100 ms, so that its measured speed is out of date.
    pub fn is_stale(&self, now: Duration) -> bool {
        now.saturating_sub(self.since) >= REST
    }
}
