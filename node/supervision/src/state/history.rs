//! Stores the history of a member: how its runs ended, what was charged, and what the rules did next.

use std::collections::BTreeSet;
use std::sync::Arc;

use pando_protocol::cause::{Cause, CauseChain, CauseClass};
use pando_protocol::ids::Path;

use crate::state::cluster::{Cluster, Downtime, HistoryEntry};
use crate::state::transition::Transition;
use crate::versions::HISTORY_NAMES_PAYER;

/// The maximum number of entries in a member's history. Beyond it, the oldest is dropped.
pub const HISTORY_KEPT: usize = 100;

impl Transition<'_> {
    /// Records the end of a run in the member's history, with what was charged and decided.
    pub fn note(&mut self, path: &Path, cause: &Arc<CauseChain>, charged: bool, payer: String, decision: String) {
        self.record(path, history_entry(cause, charged, payer, decision, self.wall()));
    }

    /// Records the end of a supervisor in its history, with what was charged and decided. If the supervisor escalated,
    /// its history got an entry when the escalation began, and this fills in that entry instead of adding one.
    pub fn conclude(&mut self, path: &Path, cause: &Arc<CauseChain>, charged: bool, payer: String, decision: String) {
        let wall = self.wall();
        match self.member(path).history.last_mut() {
            // If the supervisor escalated, its last history entry was added when the escalation began, so complete that
            // entry. Only an escalation has a cause with several levels: the supervisor's failure, and the child's
            // crash that led to it.
            Some(last) if cause.levels.len() > 1 && last.cause == *cause => {
                let last = Arc::make_mut(last);
                last.charged = charged;
                last.payer = payer;
                last.decision = decision;
                last.last = wall;
            }
            _ => self.note(path, cause, charged, payer, decision),
        }
    }

    /// Adds an entry to the history of a member. It is merged with the previous entry if both are equal.
    pub fn record(&mut self, path: &Path, entry: HistoryEntry) {
        // Equal history entries in a row are merged. Their `payer` text, which says what was charged, must normally
        // match too. If a restart budget was charged, that text differs with each crash, so it is ignored.
        let ignores_payer = entry.charged || !self.cluster.follows(HISTORY_NAMES_PAYER);
        // The runs of a job are never merged, so that each keeps its own duration.
        let mut may_fold = !self.cluster.is_job(path);
        let first_causes = first_causes(&self.cluster, path);
        may_fold &= first_causes.last().map(|at| at + 1) != Some(self.member(path).history.len());
        let member = self.member(path);
        match member.history.last_mut() {
            Some(last) if may_fold && is_same(last, &entry) && (ignores_payer || last.payer == entry.payer) => {
                *last = Arc::new(HistoryEntry {
                    count: last.count + entry.count,
                    first: last.first,
                    ..entry
                });
            }
            _ => {
                if member.history.len() == HISTORY_KEPT {
                    member.history.remove(entry_to_drop(&first_causes));
                }
                member.history.push(Arc::new(entry));
            }
        }
    }
}

/// The positions of the entries in a member's history with which a downtime of it or above it began.
fn first_causes(cluster: &Cluster, path: &Path) -> BTreeSet<usize> {
    let position = |(_, downtime): (Path, &Downtime)| {
        let history = &cluster.member(path)?.history;
        history
            .iter()
            .position(|entry| entry.cause.innermost() == downtime.first_cause.innermost())
    };
    cluster
        .downtimes_around(path)
        .into_iter()
        .filter_map(position)
        .collect()
}

/// The position of the entry that leaves a full history. That is the oldest one. But once the first cause of a downtime
/// has reached the older half, the tries replace each other, so that the cause and the crashes before it stay.
fn entry_to_drop(first_causes: &BTreeSet<usize>) -> usize {
    let mut position = match first_causes.first() {
        Some(first) if *first < HISTORY_KEPT / 2 => *first,
        Some(_) | None => 0,
    };
    while first_causes.contains(&position) {
        position += 1;
    }
    position
}

/// Whether the run with this cause has certainly had no process.
pub(crate) fn never_ran(cause: &Cause) -> bool {
    cause.class == CauseClass::StartFailed || cause.is_stop_before_start()
}

/// The history entry for a single run that ended at the wall-clock time `at`.
pub(crate) fn history_entry(
    cause: &Arc<CauseChain>,
    charged: bool,
    payer: String,
    decision: String,
    at: u64,
) -> HistoryEntry {
    HistoryEntry {
        cause: cause.clone(),
        charged,
        payer,
        decision,
        count: 1,
        first: at,
        last: at,
        earlier: Vec::new(),
    }
}

/// Whether two history entries may be merged, because they differ only in their time and their run. Escalations are
/// never merged, because each lists its own crashes.
///
/// Entries from different nodes are not merged either. Instead of a run's standard error, a node may report "the same
/// as in my last report", so the history must keep each node's entry.
fn is_same(a: &HistoryEntry, b: &HistoryEntry) -> bool {
    let [a_cause] = a.cause.levels.as_slice() else {
        return false;
    };
    let [b_cause] = b.cause.levels.as_slice() else {
        return false;
    };
    let Cause {
        path: _,
        class,
        message,
        code,
        signal,
        incarnation: _,
        node,
        stderr,
    } = a_cause;
    let same_cause = (class, code, signal, node, stderr)
        == (
            &b_cause.class,
            &b_cause.code,
            &b_cause.signal,
            &b_cause.node,
            &b_cause.stderr,
        );
    // After a normal exit, a crash or the loss of a reaper, the cause's message includes how long the run lasted. That
    // differs each time, so it is not compared. Any other message holds details such as an error, and must match.
    let timed = matches!(class, CauseClass::Normal | CauseClass::Crash | CauseClass::ReaperLost);
    let same_kind = a_cause.is_over_memory() == b_cause.is_over_memory();
    same_cause && same_kind && a.charged == b.charged && (timed || *message == b_cause.message)
}

/// The cause of a supervisor's failure.
pub(crate) fn escalated(path: &Path, message: String) -> Cause {
    Cause {
        path: path.clone(),
        class: CauseClass::Escalated,
        message,
        code: None,
        signal: None,
        incarnation: None,
        node: None,
        stderr: String::new(),
    }
}

/// A cause chain that consists of this cause alone.
pub(crate) fn chain(cause: Cause) -> Arc<CauseChain> {
    Arc::new(CauseChain::of(cause))
}
