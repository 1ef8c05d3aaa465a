//! How many messages a fast worker gets beyond its prefetch.
//!
//! Each result and each delivery goes through the log. A fast worker would finish its prefetch long before more arrives,
//! so its node buffers further messages. A slow worker gets no buffer, because other workers could handle them sooner.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A worker is delivered ahead what it settles in this time of the cluster: some round trips through the log.
pub const AHEAD_FOR: Duration = Duration::from_millis(25);
/// Most messages that are delivered ahead. So many more are accused when a node is lost.
pub const MOST_AHEAD: u32 = 1_000;
/// Of a worker that settled nothing for so long nothing is known: it gets nothing more ahead.
const REST: Duration = AHEAD_FOR.saturating_mul(4);

/// How quickly a run of a worker settles.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pace {
    /// Since when settlements are counted.
    pub since: Duration,
    /// Messages settled since.
    pub settled: u32,
    /// Messages that it is delivered ahead.
    pub ahead: u32,
    /// Messages were counted once for as long as it takes: its pace is known.
    pub known: bool,
}

impl Pace {
    /// Of a run that is ready from `now` on.
    pub fn new(now: Duration) -> Self {
        Self { since: now, settled: 0, ahead: 0, known: false }
    }

    /// Of a run that left what it was delivered ahead.
    pub fn slow(now: Duration) -> Self {
        Self { known: true, ..Self::new(now) }
    }

    /// It settles a message.
    pub fn settle(&mut self, now: Duration) {
        self.settled = self.settled.saturating_add(1);
        let passed = now.saturating_sub(self.since);
        if passed >= AHEAD_FOR {
            let ahead = u128::from(self.settled) * AHEAD_FOR.as_nanos() / passed.as_nanos();
            let ahead = u32::try_from(ahead).unwrap_or(u32::MAX).min(MOST_AHEAD);
            *self = Self { since: now, settled: 0, ahead, known: true };
        } else if !self.known {
            // At its start, nobody need wait for the end of that time to know that it settles at least so many in it. Later on it may be
            // one that settles many at once, now and then.
            self.ahead = self.settled.min(MOST_AHEAD);
        }
    }

    /// It gets a message while it holds none.
    pub fn begin(&mut self, now: Duration) {
        if self.is_stale(now) {
            *self = Self::new(now);
        }
    }

    /// Whether it settled nothing of late, so that nothing is known of its pace.
    pub fn is_stale(&self, now: Duration) -> bool {
        now.saturating_sub(self.since) >= REST
    }
}
