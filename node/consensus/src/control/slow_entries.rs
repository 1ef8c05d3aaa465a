//! Remembers the log entries for which a leader has needed long.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// An entry is slow if it takes this long. On a local network, it usually takes a few milliseconds.
const SLOW: Duration = Duration::from_millis(100);
/// The log keeps stalling if its slow entries have together taken this long within [`WINDOW`].
const STALLING: Duration = Duration::from_secs(2);
/// Only one entry is under way at a time, so at most 300 slow ones are remembered.
const WINDOW: Duration = Duration::from_secs(30);

/// The slow entries of this leader. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct SlowEntries(Arc<Mutex<Entries>>);

#[derive(Debug, Default)]
struct Entries {
    /// The end and the cost of each slow entry.
    finished: VecDeque<(Instant, EntryCost)>,
    under_way: Option<UnderWay>,
}

#[derive(Debug)]
struct UnderWay {
    began: Instant,
    bytes: usize,
    /// The age from which it counts. That doubles with each report, so a long stall is reported ever more seldom.
    counts_from: Duration,
}

/// The size of an entry, and the time from its proposal until it was applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryCost {
    pub bytes: usize,
    pub took: Duration,
}

impl SlowEntries {
    /// Notes that an entry of this size is proposed.
    pub(crate) fn begin(&self, bytes: usize) {
        self.lock().under_way = Some(UnderWay {
            began: Instant::now(),
            bytes,
            counts_from: SLOW,
        });
    }

    /// Notes that the entry is applied or given up.
    pub(crate) fn end(&self) {
        let mut entries = self.lock();
        if let Some(cost) = entries.under_way.take().and_then(|entry| entry.cost()) {
            entries.finished.push_back((Instant::now(), cost));
            entries.forget_old();
        }
    }

    /// Forgets the entries of an earlier leadership.
    pub(crate) fn clear(&self) {
        *self.lock() = Entries::default();
    }

    /// Whether the entry that is under way has stalled the log all by itself.
    pub(crate) fn is_stuck(&self) -> bool {
        let entries = self.lock();
        entries
            .under_way
            .as_ref()
            .is_some_and(|entry| entry.began.elapsed() >= STALLING)
    }

    /// If the log keeps stalling, this returns the average cost of its slow entries, and begins to count again.
    pub(crate) fn take_stall(&self) -> Option<EntryCost> {
        let mut entries = self.lock();
        entries.forget_old();
        let mut costs = Vec::from_iter(entries.finished.iter().map(|(_, cost)| *cost));
        costs.extend(entries.under_way.as_ref().and_then(UnderWay::cost));
        let took: Duration = costs.iter().map(|cost| cost.took).sum();
        if took < STALLING {
            return None;
        }
        entries.finished.clear();
        if let Some(entry) = &mut entries.under_way {
            entry.counts_from = SLOW.max(entry.began.elapsed() * 2);
        }
        Some(EntryCost {
            bytes: costs.iter().map(|cost| cost.bytes).sum::<usize>() / costs.len(),
            took: took / costs.len() as u32,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entries {
    fn forget_old(&mut self) {
        self.finished.retain(|(ended, _)| ended.elapsed() <= WINDOW);
    }
}

impl UnderWay {
    /// Its cost so far, if that counts.
    fn cost(&self) -> Option<EntryCost> {
        let took = self.began.elapsed();
        (took >= self.counts_from).then_some(EntryCost {
            bytes: self.bytes,
            took,
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    async fn write(entries: &SlowEntries, count: usize, took: Duration) {
        for _ in 0..count {
            entries.begin(500);
            advance(took).await;
            entries.end();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_slow_and_recent_entries_add_up_to_a_stall() {
        let entries = SlowEntries::default();
        write(&entries, 19, SLOW).await;
        write(&entries, 700, SLOW / 2).await;
        write(&entries, 19, SLOW).await;
        assert_eq!(entries.take_stall(), None);
        write(&entries, 1, SLOW).await;
        assert_eq!(entries.take_stall(), Some(EntryCost { bytes: 500, took: SLOW }));
        assert_eq!(entries.take_stall(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn reports_of_one_long_stall_come_at_doubling_intervals() {
        let entries = SlowEntries::default();
        entries.begin(500);
        let mut reports = Vec::new();
        for _ in 0..20 {
            advance(Duration::from_secs(1)).await;
            reports.extend(entries.take_stall().map(|cost| cost.took.as_secs()));
        }
        assert_eq!(reports, [2, 4, 8, 16]);
    }
}
