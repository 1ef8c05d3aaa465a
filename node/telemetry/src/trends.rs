//! Holds the samples of the last hour, from which the dashboard draws its plots.
//!
//! Each voter keeps its own record in memory. A series exists only while it has a value other than 0, so idle mailboxes
//! and children that never restart take no room.

use std::collections::{BTreeMap, VecDeque};

use pando_protocol::ids::{NodeName, Path};
use serde::{Deserialize, Serialize};

/// The milliseconds between two samples. A slot is a wall-clock time divided by this.
pub const SLOT_MS: u64 = 15_000;
/// The slots that are kept: one hour.
pub const SLOTS: usize = 240;
/// The most series of each metric. All metrics together then take at most about 25 MB.
pub const MOST_SERIES: usize = 2_000;
/// The most marks. The oldest make room.
const MOST_MARKS: usize = 500;

/// What is measured. Variants are only ever appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Metric {
    /// The waiting messages of a mailbox.
    Waiting,
    /// The age of its oldest waiting message, in seconds.
    Oldest,
    /// The messages that it takes in per minute.
    Sent,
    /// The messages that it finishes per minute.
    Done,
    /// Its dead letters.
    Dead,
    /// The restarts of a member since the sample before.
    Restarts,
    /// The memory of a child, in KiB.
    Memory,
    /// The CPU of a child, in thousandths of a core.
    Cpu,
    /// The open connections that a node has accepted for a service.
    Connections,
    /// The used memory of a machine, in KiB.
    MachineMemory,
    /// The CPU of a machine, in thousandths of all its cores.
    MachineCpu,
    /// The awake workers of a mailbox with `sleep`.
    Awake,
}

/// What a node has measured at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSample(pub Vec<(Metric, Option<Path>, u32)>);

/// Something that may explain a change in a plot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mark {
    /// A tree got another spec.
    Deploy(Path),
    /// A node was lost.
    NodeLost(NodeName),
}

/// The samples that a voter has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrendRecord {
    /// It is 1 in each slot in which a voter has taken samples.
    sampled: Series,
    series: BTreeMap<Metric, BTreeMap<SeriesName, Series>>,
    /// The marks with their wall-clock times, by the number of their event.
    marks: BTreeMap<u64, (u64, Mark)>,
    /// When each trouble was first seen, by its kind and its node.
    troubles: BTreeMap<(String, NodeName), u64>,
}

/// The member or mailbox that a series is about, and the node that has measured it.
type SeriesName = (Option<Path>, Option<NodeName>);

/// The values up to the slot `last`, the newest first. All others are 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Series {
    last: u64,
    values: VecDeque<u32>,
}

impl Series {
    fn get(&self, slot: u64) -> u32 {
        self.last
            .checked_sub(slot)
            .and_then(|age| self.values.get(age as usize))
            .copied()
            .unwrap_or(0)
    }

    fn set(&mut self, slot: u64, value: u32) {
        if slot.abs_diff(self.last) >= SLOTS as u64 {
            *self = Self {
                last: slot,
                values: VecDeque::new(),
            };
        }
        for _ in self.last..slot {
            self.values.truncate(SLOTS - 1);
            self.values.push_front(0);
        }
        self.last = self.last.max(slot);
        let age = (self.last - slot) as usize;
        self.values.resize(self.values.len().max(age + 1), 0);
        self.values[age] = value;
    }
}

impl TrendRecord {
    /// Begins a slot, and forgets what is more than an hour away from it. A clock that jumps thus leaves nothing behind.
    pub fn begin(&mut self, slot: u64) {
        let is_near = |other: u64| other.abs_diff(slot) < SLOTS as u64;
        self.sampled.set(slot, 1);
        self.series
            .values_mut()
            .for_each(|all| all.retain(|_, series| is_near(series.last)));
        self.marks.retain(|_, (wall, _)| is_near(*wall / SLOT_MS));
    }

    /// Records a value. A new series is left out if its metric has [`MOST_SERIES`].
    pub fn set(&mut self, slot: u64, metric: Metric, name: SeriesName, value: u32) {
        let all = self.series.entry(metric).or_default();
        if value > 0 && (all.len() < MOST_SERIES || all.contains_key(&name)) {
            all.entry(name).or_default().set(slot, value);
        }
    }

    /// Records the mark for the event with this number.
    pub fn mark(&mut self, event: u64, wall: u64, mark: Mark) {
        self.marks.insert(event, (wall, mark));
        if self.marks.len() > MOST_MARKS {
            self.marks.pop_first();
        }
    }

    /// Notes the kinds and nodes of the present troubles, and forgets all others.
    pub fn note_troubles(&mut self, troubles: impl Iterator<Item = (String, NodeName)>, wall: u64) {
        let since = |trouble| {
            self.troubles
                .get(&trouble)
                .map_or((trouble.clone(), wall), |since| (trouble, *since))
        };
        self.troubles = troubles.map(since).collect();
    }

    /// Fills the slots that this record lacks from that of another voter.
    pub fn fill_from(&mut self, other: Self) {
        let newest = other.sampled.last;
        if self.sampled.last != 0 && self.sampled.last.abs_diff(newest) >= SLOTS as u64 {
            return;
        }
        let oldest = self.sampled.last.max(newest).saturating_sub(SLOTS as u64 - 1);
        let is_missing = |slot: &u64| other.sampled.get(*slot) > self.sampled.get(*slot);
        let missing: Vec<u64> = (oldest..=newest).filter(is_missing).collect();
        missing.iter().for_each(|slot| self.sampled.set(*slot, 1));
        for (metric, all) in other.series {
            for (name, series) in all {
                missing
                    .iter()
                    .for_each(|slot| self.set(*slot, metric, name.clone(), series.get(*slot)));
            }
        }
        other
            .marks
            .into_iter()
            .for_each(|(event, (wall, mark))| self.mark(event, wall, mark));
        self.troubles.extend(other.troubles);
    }

    /// The sum of the chosen series in each of the [`SLOTS`] up to `last`, the oldest first. A slot without samples is `None`.
    pub fn sum(
        &self,
        last: u64,
        metric: Metric,
        is_chosen: impl Fn(Option<&Path>, Option<&NodeName>) -> bool,
    ) -> Vec<Option<u64>> {
        let all = self.series.get(&metric).into_iter().flatten();
        let chosen: Vec<_> = all
            .filter(|((path, node), _)| is_chosen(path.as_ref(), node.as_ref()))
            .collect();
        let sum = |slot| chosen.iter().map(|(_, series)| u64::from(series.get(slot))).sum();
        (last.saturating_sub(SLOTS as u64 - 1)..=last)
            .map(|slot| (self.sampled.get(slot) > 0).then(|| sum(slot)))
            .collect()
    }

    /// The newest slot with samples.
    pub fn last_slot(&self) -> u64 {
        self.sampled.last
    }

    /// Whether series of this metric may be missing, because there are too many.
    pub fn is_full(&self, metric: Metric) -> bool {
        self.series.get(&metric).is_some_and(|all| all.len() >= MOST_SERIES)
    }

    /// The marks with their wall-clock times, the oldest first.
    pub fn marks(&self) -> impl Iterator<Item = &(u64, Mark)> {
        self.marks.values()
    }

    /// When a trouble was first seen.
    pub fn trouble_since(&self, kind: &str, node: &NodeName) -> Option<u64> {
        self.troubles.get(&(kind.to_owned(), node.clone())).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 100_000_000;

    fn name(index: usize) -> SeriesName {
        (Some(format!("/t/c{index}").parse().unwrap()), None)
    }

    fn record(slots: impl Iterator<Item = u64>, value: u32) -> TrendRecord {
        let mut record = TrendRecord::default();
        for slot in slots {
            record.begin(slot);
            (0..2).for_each(|index| record.set(slot, Metric::Waiting, name(index), value));
        }
        record
    }

    fn end(record: &TrendRecord, last: u64, count: usize) -> Vec<Option<u64>> {
        record.sum(last, Metric::Waiting, |_, _| true).split_off(SLOTS - count)
    }

    #[test]
    fn series_are_summed_and_a_slot_without_samples_differs_from_zero() {
        let mut record = record([NOW - 3, NOW - 1].into_iter(), 5);
        record.begin(NOW);
        assert_eq!(end(&record, NOW, 5), [None, Some(10), None, Some(10), Some(0)]);
    }

    #[test]
    fn memory_is_bounded_in_time_and_in_series() {
        let mut record = record(NOW..NOW + 2_400, 1);
        assert!(
            record.series[&Metric::Waiting]
                .values()
                .all(|series| series.values.len() == SLOTS)
        );
        (0..MOST_SERIES * 10).for_each(|index| record.set(NOW + 2_400, Metric::Waiting, name(index), 1));
        assert!(record.is_full(Metric::Waiting) && record.series[&Metric::Waiting].len() == MOST_SERIES);
        record.begin(NOW + 2_400 + SLOTS as u64);
        assert!(record.series[&Metric::Waiting].is_empty());
    }

    #[test]
    fn a_restarted_voter_copies_only_its_missing_samples_from_another_voter() {
        let mut own = record(NOW..=NOW, 1);
        own.fill_from(record(NOW - 1_000..=NOW, 2));
        assert_eq!(
            end(&own, NOW, SLOTS),
            [vec![Some(4); SLOTS - 1], vec![Some(2)]].concat()
        );
        own.fill_from(record(NOW + 9_000..NOW + 9_002, 7));
        assert_eq!(
            end(&own, NOW, 1),
            [Some(2)],
            "a voter with a wrong clock replaces nothing"
        );
    }

    #[test]
    fn a_clock_that_jumps_back_begins_a_new_record() {
        let record = record([NOW, NOW - 5_000].into_iter(), 1);
        assert_eq!(
            (end(&record, NOW - 5_000, 2), end(&record, NOW, 1)),
            (vec![None, Some(2)], vec![None])
        );
    }
}
