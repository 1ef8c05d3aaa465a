//! Tells a single crash from a crash loop, however slow that is.
//!
//! The history of a member merges equal crashes, and keeps only the first and the last time. So each voter remembers
//! the times that it has seen there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_protocol::cause::{Cause, CauseClass};
use pando_protocol::ids::Path;
use pando_protocol::view::{State, TreeRow, Verdict};
use pando_supervision::cluster::{HistoryEntry, Member};

use super::facts::Facts;
use super::repairs::last_repair_of_culprit;

/// A single crash is a problem for this long. That is less than a minute, so it calls nobody.
const SINGLE_SHOWN_FOR: Duration = Duration::from_secs(50);
/// Crashes belong to one loop if at most this time lies between them. The loop ends after twice its longest gap.
pub(super) const LONGEST_GAP: Duration = Duration::from_secs(30 * 60);
/// The number of the newest crashes from which the gaps are taken.
const TIMES_KEPT: usize = 4;

/// The times of the recent crashes of each member, in milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub(super) struct CrashTimes(BTreeMap<Path, BTreeSet<u64>>);

/// The crashes of a member that still count.
pub(super) struct CrashSeries<'a> {
    pub since: u64,
    pub is_loop: bool,
    /// Whether all of them are normal exits, which a permanent child pays for like crashes.
    pub are_normal_exits: bool,
    pub cause: Option<&'a Cause>,
}

impl CrashTimes {
    pub fn forget_old(&mut self, facts: &Facts<'_>) {
        self.0
            .retain(|_, times| times.last().is_some_and(|last| facts.since(*last) < LONGEST_GAP * 2));
    }

    /// A stop or a repair ends a series, because an update or an operator may have removed the cause.
    pub fn series<'a>(&mut self, facts: &Facts<'_>, row: &TreeRow, member: &'a Member) -> Option<CrashSeries<'a>> {
        if member.is_down() || member.process().is_some_and(|process| process.spec.job.is_some()) {
            return None;
        }
        let class = |entry: &HistoryEntry| entry.cause.outermost().map(|cause| cause.class);
        let since_stop = member
            .history
            .iter()
            .rev()
            .take_while(|entry| class(entry) != Some(CauseClass::Stopped));
        // The rules charge nobody if a child crashes while its dependency is updated.
        let may_be_excused = || row.verdict != Verdict::Looping && !facts.cluster.dependencies(&row.path).is_empty();
        let is_crash = |entry| class(entry).is_some_and(CauseClass::is_failure) && !may_be_excused();
        let crashes = since_stop.filter(|entry| entry.charged || is_crash(*entry));
        let mut crashes: Vec<_> = crashes.take(TIMES_KEPT).collect();
        // The problem of a downtime has covered the crashes before its end.
        let fresh_start = |entry: &HistoryEntry| {
            facts
                .downtimes()
                .last_end(&row.path)
                .max(last_repair_of_culprit(facts, entry))
        };
        crashes.retain(|entry| Some(entry.last) > fresh_start(entry));
        let newest = *crashes.first()?;
        let oldest = *crashes.last()?;
        let is_down_from_it = row.state == State::BackingOff && member.history.last() == Some(newest);
        let quiet_for = facts.since(newest.last);
        if quiet_for >= LONGEST_GAP * 2 && !is_down_from_it {
            return None;
        }
        let times = self.0.entry(row.path.clone()).or_default();
        if times.is_empty() && newest.count > 2 && Some(newest.first) > fresh_start(newest) {
            // This voter has not seen the crashes between the first and the last, so it assumes equal gaps.
            times.insert(newest.last - newest.last.saturating_sub(newest.first) / (newest.count - 1));
        }
        times.extend(crashes.iter().flat_map(|entry| [entry.first, entry.last]));
        let earliest = oldest.first.max(fresh_start(oldest).map_or(0, |time| time + 1));
        *times = times.range(earliest..).rev().take(TIMES_KEPT).copied().collect();
        let (since, gap) = loop_of(times, newest.last);
        let lasts = is_down_from_it || quiet_for < SINGLE_SHOWN_FOR.max(gap * 2);
        lasts.then(|| CrashSeries {
            since,
            is_loop: !gap.is_zero(),
            are_normal_exits: crashes.iter().all(|entry| class(entry) == Some(CauseClass::Normal)),
            cause: newest.cause.innermost(),
        })
    }
}

/// The first time of the loop that ends at `last`, and its longest gap.
fn loop_of(times: &BTreeSet<u64>, last: u64) -> (u64, Duration) {
    let mut since = last;
    let mut longest = Duration::ZERO;
    for earlier in times.range(..last).rev() {
        let gap = Duration::from_millis(since - earlier);
        if gap > LONGEST_GAP {
            break;
        }
        since = *earlier;
        longest = longest.max(gap);
    }
    (since, longest)
}
