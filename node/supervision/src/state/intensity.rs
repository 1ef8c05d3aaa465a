//! Restart budgets and backoff: how many crashes count, and how long a restart waits.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::cause::CauseChain;
use pando_protocol::ids::Path;
use pando_protocol::spec::{Backoff, Intensity};
use serde::{Deserialize, Serialize};

/// The time over which a restart rate is counted.
pub const RATE_WINDOW: Duration = Duration::from_secs(60);

/// The crashes that count against a budget, the oldest first. Holds at most one more than the budget allows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    /// They.
    pub crashes: VecDeque<Crash>,
}

/// A crash that counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    /// When it was applied.
    pub at: Duration,
    /// The child of the budget's owner that crashed.
    pub child: Path,
    /// Why.
    pub cause: Arc<CauseChain>,
}

/// What a budget says to one more crash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Budget {
    /// It pays; `spent` of `max_restarts` are spent.
    Pays {
        /// Crashes in the window, this one included.
        spent: u32,
    },
    /// It never ends.
    Unlimited,
    /// It is spent: escalate.
    Spent {
        /// Crashes in the window, this one included.
        crashes: u32,
        /// The length of the window.
        within: Duration,
    },
}

impl Window {
    /// Counts a crash: `max_restarts` of them within the window are paid for, the next is not. A crash counts while
    /// `now - then < within`.
    pub fn charge(&mut self, intensity: Intensity, crash: Crash) -> Budget {
        let Intensity::Limited { max_restarts, within } = intensity else {
            self.crashes.clear();
            return Budget::Unlimited;
        };
        self.forget(crash.at, within);
        self.crashes.push_back(crash);
        let crashes = u32::try_from(self.crashes.len()).unwrap_or(u32::MAX);
        if crashes > max_restarts { Budget::Spent { crashes, within } } else { Budget::Pays { spent: crashes } }
    }

    fn forget(&mut self, now: Duration, within: Duration) {
        while self.crashes.front().is_some_and(|crash| now.saturating_sub(crash.at) >= within) {
            self.crashes.pop_front();
        }
    }

    /// The crashes that count at `now`.
    pub fn counting(&self, now: Duration, intensity: Intensity) -> impl Iterator<Item = &Crash> {
        let within = match intensity {
            Intensity::Limited { within, .. } => within,
            Intensity::Unlimited => Duration::ZERO,
        };
        self.crashes.iter().filter(move |crash| now.saturating_sub(crash.at) < within)
    }

    /// Forgets the crashes of one child.
    pub fn forgive(&mut self, child: &Path) {
        self.crashes.retain(|crash| crash.child != *child);
    }
}

/// The `n`-th delay (from 0) of a backoff: `min(cap, base * factor^n)`, shortened by up to `jitter` percent. `dice` decides by
/// how much: equal dice, equal delay.
pub fn delay(backoff: &Backoff, n: u32, pseudo_random: u64) -> Duration {
    let longest = backoff.longest(n);
    let longest = u64::try_from(longest.as_micros()).unwrap_or(u64::MAX);
    // 1/1024ths of the jitter percentage; a delay is at most a day, so nothing overflows.
    let cut = longest / 100 * u64::from(backoff.jitter) / 1024 * (pseudo_random % 1025);
    Duration::from_micros(longest - cut)
}

/// A number that differs between children and runs and is the same on every machine: FNV-1a of the path and the run, stirred
/// by SplitMix64's finaliser. A named, fixed algorithm, because it is replayed from the log for ever.
pub fn pseudo_random(path: &Path, run: u64) -> u64 {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in path.as_str().bytes().chain(run.to_le_bytes()) {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

/// What happened in the last 60 s of cluster time, counted by whole seconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate {
    /// (second, how many in it), the oldest first; at most 61.
    buckets: VecDeque<(u64, u32)>,
}

impl Rate {
    /// Counts one.
    pub fn count(&mut self, now: Duration) {
        self.count_many(now, 1);
    }

    /// Counts several at once.
    pub fn count_many(&mut self, now: Duration, many: u64) {
        let many = u32::try_from(many).unwrap_or(u32::MAX);
        let second = now.as_secs();
        while self.buckets.front().is_some_and(|(then, _)| second.saturating_sub(*then) > RATE_WINDOW.as_secs()) {
            self.buckets.pop_front();
        }
        match self.buckets.back_mut() {
            Some((then, count)) if *then == second => *count = count.saturating_add(many),
            _ => self.buckets.push_back((second, many)),
        }
    }

    /// How many in the last 60 s.
    pub fn per_minute(&self, now: Duration) -> u32 {
        let second = now.as_secs();
        self.buckets
            .iter()
            .filter(|(then, _)| second.saturating_sub(*then) < RATE_WINDOW.as_secs())
            .fold(0, |sum, (_, count)| sum.saturating_add(*count))
    }
}
