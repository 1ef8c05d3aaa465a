//! Computes how many crashes count against a restart budget, and how long the backoff delays a restart.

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
    /// The crashes, the oldest first.
    pub crashes: VecDeque<Crash>,
}

/// A crash that counts against a restart budget.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    /// The cluster time at which the crash was applied.
    pub at: Duration,
    /// The crashed child of the supervisor that owns the budget.
    pub child: Path,
    /// The cause of the crash.
    pub cause: Arc<CauseChain>,
}

/// The result of charging a crash to a restart budget.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Budget {
    /// The budget allows the restart.
    Pays {
        /// The number of crashes in the window, including this one.
        spent: u32,
    },
    /// The budget is unlimited, and allows the restart.
    Unlimited,
    /// The budget is exhausted, and allows no restart.
    Spent {
        /// The number of crashes in the window, including this one.
        crashes: u32,
        /// The length of the window.
        within: Duration,
    },
}

impl Window {
    /// Charges a crash. The budget allows `max_restarts` crashes within the window, and the next one exhausts it. A
    /// crash counts while `now - then < within`.
    pub fn charge(&mut self, intensity: Intensity, crash: Crash) -> Budget {
        let Intensity::Limited { max_restarts, within } = intensity else {
            self.crashes.clear();
            return Budget::Unlimited;
        };
        self.forget(crash.at, within);
        self.crashes.push_back(crash);
        let crashes = u32::try_from(self.crashes.len()).unwrap_or(u32::MAX);
        if crashes > max_restarts {
            Budget::Spent { crashes, within }
        } else {
            Budget::Pays { spent: crashes }
        }
    }

    fn forget(&mut self, now: Duration, within: Duration) {
        while self
            .crashes
            .front()
            .is_some_and(|crash| now.saturating_sub(crash.at) >= within)
        {
            self.crashes.pop_front();
        }
    }

    /// The crashes that count at `now`.
    pub fn counting(&self, now: Duration, intensity: Intensity) -> impl Iterator<Item = &Crash> {
        let within = match intensity {
            Intensity::Limited { within, .. } => within,
            Intensity::Unlimited => Duration::ZERO,
        };
        self.crashes
            .iter()
            .filter(move |crash| now.saturating_sub(crash.at) < within)
    }

    /// Forgets the crashes of one child.
    pub fn forgive(&mut self, child: &Path) {
        self.crashes.retain(|crash| crash.child != *child);
    }
}

/// The `n`-th delay (from 0) of a backoff: `min(cap, base * factor^n)`, shortened by up to `jitter` percent.
/// `pseudo_random` decides by how much, so equal arguments give equal delays.
pub fn delay(backoff: &Backoff, n: u32, pseudo_random: u64) -> Duration {
    let longest = backoff.longest(n);
    let longest = u64::try_from(longest.as_micros()).unwrap_or(u64::MAX);
    // Multiply the largest allowed jitter by a pseudo-random fraction from 0/1024 to 1024/1024. A delay is at most a
    // day, so nothing overflows.
    let cut = longest / 100 * u64::from(backoff.jitter) / 1024 * (pseudo_random % 1025);
    Duration::from_micros(longest - cut)
}

/// A number that differs between children and runs, and is the same on every machine. It is the FNV-1a hash of the path
/// and the run, mixed by SplitMix64's finaliser. The algorithm must never change, because old logs must replay to the
/// same state.
pub fn pseudo_random(path: &Path, run: u64) -> u64 {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in path.as_str().bytes().chain(run.to_le_bytes()) {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

/// Counts occurrences in the last 60 s of cluster time, in buckets of one second.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate {
    /// Pairs of a second and its count, the oldest first. There are at most 61.
    buckets: VecDeque<(u64, u32)>,
}

impl Rate {
    /// Counts one occurrence.
    pub fn count(&mut self, now: Duration) {
        self.count_many(now, 1);
    }

    /// Counts several occurrences at once.
    pub fn count_many(&mut self, now: Duration, many: u64) {
        let many = u32::try_from(many).unwrap_or(u32::MAX);
        let second = now.as_secs();
        while self
            .buckets
            .front()
            .is_some_and(|(then, _)| second.saturating_sub(*then) > RATE_WINDOW.as_secs())
        {
            self.buckets.pop_front();
        }
        match self.buckets.back_mut() {
            Some((then, count)) if *then == second => *count = count.saturating_add(many),
            _ => self.buckets.push_back((second, many)),
        }
    }

    /// The number of occurrences from the second of `time` on, as far as they are still known.
    pub fn since(&self, time: Duration) -> u32 {
        let recent = self.buckets.iter().filter(|(then, _)| *then >= time.as_secs());
        recent.fold(0, |sum, (_, count)| sum.saturating_add(*count))
    }

    /// The number of occurrences in the last 60 s.
    pub fn per_minute(&self, now: Duration) -> u32 {
        let second = now.as_secs();
        self.buckets
            .iter()
            .filter(|(then, _)| second.saturating_sub(*then) < RATE_WINDOW.as_secs())
            .fold(0, |sum, (_, count)| sum.saturating_add(*count))
    }
}
