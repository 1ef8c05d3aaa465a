//! How many messages a fast worker gets beyond its prefetch.
//!
//! Each result and each delivery goes through the log. A fast worker would finish its prefetch long before more arrives,
//! so its node buffers further messages. A slow worker gets no buffer, because other workers could handle them sooner.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A worker's buffer holds as many messages as it settles in this cluster time, which covers a few round trips through
/// the log.
pub const AHEAD_FOR: Duration = Duration::from_millis(25);
/// The maximum number of buffered messages per worker. A larger buffer would put more messages under suspicion if the
/// node is lost.
pub const MOST_AHEAD: u32 = 1_000;
/// If a worker settles nothing for this long, its pace counts as unknown and it gets no further buffer.
const REST: Duration = AHEAD_FOR.saturating_mul(4);

/// Measures how quickly the run of a worker settles messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pace {
    /// The start of the current measurement, in cluster time.
    pub since: Duration,
    /// The number of messages that were settled in the current measurement.
    pub settled: u32,
    /// The number of messages that the run gets beyond its prefetch.
    pub ahead: u32,
    /// Whether the pace is known, usually because one full measurement has finished.
    pub known: bool,
}

impl Pace {
    /// The unknown pace of a run that becomes ready `now`.
    pub fn new(now: Duration) -> Self {
        Self { since: now, settled: 0, ahead: 0, known: false }
    }

    /// The pace of a run that was too slow for its buffer, so that its node returned messages untouched.
    pub fn slow(now: Duration) -> Self {
        Self { known: true, ..Self::new(now) }
    }

    /// Counts one settled message, and computes the size of the buffer again if the measurement is complete.
    pub fn settle(&mut self, now: Duration) {
        self.settled = self.settled.saturating_add(1);
        let passed = now.saturating_sub(self.since);
        if passed >= AHEAD_FOR {
            let ahead = u128::from(self.settled) * AHEAD_FOR.as_nanos() / passed.as_nanos();
            let ahead = u32::try_from(ahead).unwrap_or(u32::MAX).min(MOST_AHEAD);
            *self = Self { since: now, settled: 0, ahead, known: true };
        } else if !self.known {
            // During the first measurement, the count so far is a safe lower bound, so the buffer can grow at once.
            // Later counts are not used early, because a worker may settle its messages in rare bursts.
            self.ahead = self.settled.min(MOST_AHEAD);
        }
    }

    /// Restarts a stale measurement. Call this when the run gets a message while it holds none.
    pub fn begin(&mut self, now: Duration) {
        if self.is_stale(now) {
            *self = Self::new(now);
        }
    }

    /// Whether the run has settled nothing recently, so that its pace is unknown.
    pub fn is_stale(&self, now: Duration) -> bool {
        now.saturating_sub(self.since) >= REST
    }
}
