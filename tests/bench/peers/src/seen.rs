//! Records which messages were confirmed or delivered, and when.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// Numbers of messages or writes, as they were seen. Clones are the same one.
#[derive(Debug, Default, Clone)]
pub struct Seen(Arc<Mutex<Log>>);

#[derive(Debug, Default)]
struct Log {
    /// In ascending order.
    times: Vec<Instant>,
    numbers: HashSet<u64>,
}

impl Seen {
    /// This one is seen now.
    pub fn add(&self, number: u64) {
        let mut log = self.log();
        log.times.push(Instant::now());
        log.numbers.insert(number);
    }

    /// Whether there was anything yet.
    pub fn is_empty(&self) -> bool {
        self.log().times.is_empty()
    }

    /// The longest time in milliseconds in which nothing was seen, of all that ended after `from`. The last one ends with `to`, unless
    /// something was seen later.
    pub fn longest_gap(&self, from: Instant, to: Instant) -> f64 {
        let mut times = self.log().times.clone();
        times.push(to);
        let ended = times.windows(2).filter(|pair| pair[1] > from);
        let gaps = ended.map(|pair| pair[1].saturating_duration_since(pair[0]));
        gaps.max().unwrap_or_default().as_secs_f64() * 1e3
    }

    /// How many of them the other one has not seen.
    pub fn missing_in(&self, other: &Self) -> usize {
        self.log().numbers.difference(&other.log().numbers).count()
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
