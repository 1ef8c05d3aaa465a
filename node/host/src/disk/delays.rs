//! Measures how long the operations on a disk take.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// A finished operation counts for this long, so that a status or a scrape of the metrics sees it.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);
/// One operation of this length makes a disk slow.
const STALL: Duration = Duration::from_secs(1);
/// This many syncs in a row also make a disk slow, if each takes [`SLOW_SYNC`]. A single slow sync happens on any busy
/// machine.
const SYNCS_IN_A_ROW: usize = 3;
const SLOW_SYNC: Duration = Duration::from_millis(100);
/// Slow syncs count for longer than other operations, because a quiet node seldom syncs.
const SYNCS_REMEMBERED_FOR: Duration = Duration::from_secs(30);

/// The durations of recent operations. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct Delays(Arc<Mutex<Operations>>);

#[derive(Debug, Default)]
struct Operations {
    begun: u64,
    /// When each running operation began, by its number.
    running: BTreeMap<u64, Instant>,
    /// The end and the duration of each finished operation that took longer than all later ones.
    finished: VecDeque<(Instant, Duration)>,
    /// The end and the duration of the last syncs, since the last one that was fast.
    slow_syncs: VecDeque<(Instant, Duration)>,
}

/// A file operation that is being timed. Drop it when the operation has ended.
#[derive(Debug)]
#[must_use]
pub struct DiskOperation {
    delays: Delays,
    number: u64,
    is_sync: bool,
}

impl Delays {
    pub(super) fn begin(&self) -> DiskOperation {
        let mut operations = self.lock();
        operations.begun += 1;
        let number = operations.begun;
        operations.running.insert(number, Instant::now());
        DiskOperation {
            delays: self.clone(),
            number,
            is_sync: false,
        }
    }

    pub(super) fn begin_sync(&self) -> DiskOperation {
        let mut operation = self.begin();
        operation.is_sync = true;
        operation
    }

    pub(super) fn time<T>(&self, step: impl FnOnce() -> T) -> T {
        let _operation = self.begin();
        step()
    }

    pub(super) fn longest(&self) -> Duration {
        let mut operations = self.lock();
        operations.forget_old();
        let running = operations.running.first_key_value().map(|(_, began)| began.elapsed());
        running
            .max(operations.finished.front().map(|(_, took)| *took))
            .unwrap_or_default()
    }

    pub(super) fn longest_running(&self) -> Duration {
        self.lock()
            .running
            .first_key_value()
            .map_or(Duration::ZERO, |(_, began)| began.elapsed())
    }

    pub(super) fn slowness(&self) -> Option<Duration> {
        let stall = Some(self.longest()).filter(|longest| *longest >= STALL);
        let syncs = &self.lock().slow_syncs;
        let is_recent = syncs
            .back()
            .is_some_and(|(ended, _)| ended.elapsed() <= SYNCS_REMEMBERED_FOR);
        let slowest_sync = if is_recent && syncs.len() == SYNCS_IN_A_ROW {
            syncs.iter().map(|(_, took)| *took).max()
        } else {
            None
        };
        stall.max(slowest_sync)
    }

    fn lock(&self) -> MutexGuard<'_, Operations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Operations {
    fn forget_old(&mut self) {
        while self
            .finished
            .pop_front_if(|(ended, _)| ended.elapsed() > REMEMBERED_FOR)
            .is_some()
        {}
    }
}

impl Drop for DiskOperation {
    fn drop(&mut self) {
        let mut operations = self.delays.lock();
        let Some(took) = operations.running.remove(&self.number).map(|began| began.elapsed()) else {
            return;
        };
        while operations
            .finished
            .pop_back_if(|(_, earlier)| *earlier <= took)
            .is_some()
        {}
        operations.finished.push_back((Instant::now(), took));
        operations.forget_old();
        if self.is_sync {
            operations.slow_syncs.push_back((Instant::now(), took));
            let kept = if took < SLOW_SYNC { 0 } else { SYNCS_IN_A_ROW };
            let older = operations.slow_syncs.len().saturating_sub(kept);
            operations.slow_syncs.drain(..older);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn an_operation_counts_while_it_runs_and_for_ten_seconds_after() {
        let delays = Delays::default();
        let hanging = delays.begin();
        advance(SECOND * 30).await;
        delays.time(|| ());
        assert_eq!(delays.longest(), SECOND * 30);
        drop(hanging);
        let slow = delays.begin();
        advance(SECOND * 2).await;
        drop(slow);
        advance(SECOND * 7).await;
        assert_eq!(delays.longest(), SECOND * 30);
        advance(SECOND * 2).await;
        assert_eq!(delays.longest(), SECOND * 2);
        advance(SECOND * 2).await;
        assert_eq!(delays.longest(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_is_slow_after_one_stall_or_three_slow_syncs_in_a_row() {
        let delays = Delays::default();
        let slow = SECOND / 5;
        let sync = async |time| {
            let operation = delays.begin_sync();
            advance(time).await;
            drop(operation);
            delays.time(|| ());
            delays.slowness()
        };
        for time in [slow, slow, Duration::ZERO, slow, slow] {
            assert_eq!(sync(time).await, None);
        }
        assert_eq!(sync(slow).await, Some(slow));
        advance(SECOND * 31).await;
        assert_eq!(delays.slowness(), None);
        assert_eq!(sync(Duration::ZERO).await, None);
        assert_eq!(sync(SECOND).await, Some(SECOND));
    }
}
