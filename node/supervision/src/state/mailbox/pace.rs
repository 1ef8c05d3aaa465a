//! Computes how many messages a fast worker gets beyond its prefetch.
//!
//! Each result and each delivery goes through the Raft log. A fast worker would finish its prefetched messages long
//! before more arrive, so its node buffers further messages for it. A slow worker gets no such buffer, because other
//! workers could handle those messages sooner.

use std::time::Duration;

use pando_protocol::added;
use serde::{Deserialize, Serialize};

/// The shortest value of [`ahead_for`], which applies to a quick log.
const LEAST_AHEAD_FOR: Duration = Duration::from_millis(25);
/// The commits between a result and the delivery that replaces its message. The result waits for the node's previous
/// report, then for the entry that is under way, and then for its own entry.
const COMMITS_PER_ROUND_TRIP: u32 = 3;
/// The most time that a buffer covers beyond a round trip. A node returns messages that wait long in a buffer.
const MOST_SPARE_TIME: Duration = Duration::from_millis(100);
/// The most messages that a node buffers for one worker beyond its prefetch. If the node is lost, Pando cannot tell
/// which of them the worker had started, and must suspect them all of causing the loss. This limit keeps their number
/// small.
pub const MOST_AHEAD: u32 = 1_000;
/// A worker's measured speed expires after this many times [`ahead_for`] without a finished message. The worker may be
/// stuck, so it then gets no messages beyond its prefetch. Other workers could handle them sooner.
const STALE_FACTOR: u32 = 4;

/// A node buffers as many extra messages for a worker as that worker finishes in this time.
///
/// The time is up to twice the round trip through the log. It must exceed one round trip, because a worker finishes no
/// more in a round trip than it holds. Otherwise its buffer could never grow.
pub fn ahead_for(commit_time: Duration) -> Duration {
    let round_trip = commit_time.saturating_mul(COMMITS_PER_ROUND_TRIP);
    round_trip
        .saturating_add(round_trip.min(MOST_SPARE_TIME))
        .max(LEAST_AHEAD_FOR)
}

/// Measures how quickly one run of a worker finishes messages. A fast run gets messages beyond its prefetch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pace {
    /// The cluster time at which the current measurement of the worker's speed began.
    pub since: Duration,
    /// The number of messages that the worker has finished since the time `since`.
    pub settled: u32,
    /// The number of messages that the run gets beyond its prefetch.
    pub ahead: u32,
    /// Whether the worker's speed is known, usually because it has been measured for at least [`ahead_for`].
    pub known: bool,
    /// How long a commit took when the worker last finished a message or became busy. It is zero before version 8.
    #[serde(default, with = "added::PaceCommitTime")]
    pub commit_time: Duration,
}

impl Pace {
    /// Begins to measure the speed of a worker that becomes ready at `now`. It gets no messages beyond its prefetch
    /// yet.
    pub fn new(now: Duration) -> Self {
        Self {
            since: now,
            ..Self::default()
        }
    }

    /// The pace of a worker that has proved too slow: its node has returned buffered messages that the worker never
    /// started. Such a worker gets nothing beyond its prefetch until it has been measured again.
    pub fn slow(now: Duration) -> Self {
        Self {
            known: true,
            ..Self::new(now)
        }
    }

    /// Counts one message that the worker has finished. Once [`ahead_for`] has passed, this uses the measured
    /// rate to recompute `ahead`, the number of messages that the worker gets beyond its prefetch, and begins a new
    /// measurement.
    pub fn settle(&mut self, now: Duration, commit_time: Duration) {
        self.commit_time = commit_time;
        self.settled = self.settled.saturating_add(1);
        let passed = now.saturating_sub(self.since);
        let span = ahead_for(commit_time);
        if passed >= span {
            let ahead = u128::from(self.settled) * span.as_nanos() / passed.as_nanos();
            let ahead = u32::try_from(ahead).unwrap_or(u32::MAX).min(MOST_AHEAD);
            *self = Self {
                since: now,
                settled: 0,
                ahead,
                known: true,
                commit_time,
            };
        } else if !self.known {
            // A new worker need not wait for its first measurement to end: it gets one extra message for each that it
            // has finished. Later measurements must run to their end, because a short burst would overstate the
            // worker's speed.
            self.ahead = self.settled.min(MOST_AHEAD);
        }
    }

    /// Measures the worker's speed afresh if the last measurement is out of date. Call this when an idle worker gets a
    /// message.
    pub fn begin(&mut self, now: Duration, commit_time: Duration) {
        self.commit_time = commit_time;
        if self.is_stale(now) {
            *self = Self {
                commit_time,
                ..Self::new(now)
            };
        }
    }

    /// Whether the worker has finished no message for so long that its measured speed is out of date.
    pub fn is_stale(&self, now: Duration) -> bool {
        now.saturating_sub(self.since) >= ahead_for(self.commit_time).saturating_mul(STALE_FACTOR)
    }
}
