//! The history of a member: how its runs ended, who paid and what followed.

use std::sync::Arc;

use pando_protocol::cause::{Cause, CauseChain, CauseClass};
use pando_protocol::ids::Path;

use crate::state::cluster::HistoryEntry;
use crate::state::transition::Transition;
use crate::versions::RULES_4;

/// Folded endings that are kept of each member.
pub const HISTORY_KEPT: usize = 100;
/// How the message begins if a run exceeded its memory limit. Such an ending is not folded with another SIGKILL.
pub(crate) const OVER_MEMORY: &str = "out of memory";

impl Transition<'_> {
    /// Records what was decided about an ending.
    pub fn note(&mut self, path: &Path, cause: &Arc<CauseChain>, charged: bool, payer: String, decision: String) {
        self.record(path, history_entry(cause, charged, payer, decision, self.wall()));
    }

    /// Completes the record of an ending of a supervisor: an escalation stands there since it began.
    pub fn conclude(&mut self, path: &Path, cause: &Arc<CauseChain>, charged: bool, payer: String, decision: String) {
        let wall = self.wall();
        match self.member(path).history.last_mut() {
            // An escalation has at least two levels, and nothing else is recorded between its beginning and its end.
            Some(last) if cause.levels.len() > 1 && last.cause == *cause => {
                let last = Arc::make_mut(last);
                (last.charged, last.payer, last.decision, last.last) = (charged, payer, decision, wall);
            }
            _ => self.note(path, cause, charged, payer, decision),
        }
    }

    /// Adds an ending to the history of a member, folded with the one before where they are equal.
    pub fn record(&mut self, path: &Path, entry: HistoryEntry) {
        // The text about a budget differs with each charge. Any other text names another payer.
        let ignores_payer = entry.charged || !self.cluster.follows(RULES_4);
        // Each run of a job keeps its own duration.
        let may_fold = !self.cluster.is_job(path);
        let member = self.member(path);
        match member.history.last_mut() {
            Some(last) if may_fold && is_same(last, &entry) && (ignores_payer || last.payer == entry.payer) => {
                *last = Arc::new(HistoryEntry { count: last.count + entry.count, first: last.first, ..entry });
            }
            _ => {
                if member.history.len() == HISTORY_KEPT {
                    member.history.remove(0);
                }
                member.history.push(Arc::new(entry));
            }
        }
    }
}

/// A single ending at the wall-clock time `at`.
pub(crate) fn history_entry(
    cause: &Arc<CauseChain>,
    charged: bool,
    payer: String,
    decision: String,
    at: u64,
) -> HistoryEntry {
    HistoryEntry { cause: cause.clone(), charged, payer, decision, count: 1, first: at, last: at, earlier: Vec::new() }
}

/// Whether two endings are equal but for when and in which run they happened. Escalations are never folded: each has its own
/// evidence. The node counts, because a runner may say *the same standard error as the last time here*.
fn is_same(a: &HistoryEntry, b: &HistoryEntry) -> bool {
    let [a_cause] = a.cause.levels.as_slice() else { return false };
    let [b_cause] = b.cause.levels.as_slice() else { return false };
    let Cause { path: _, class, message, code, signal, incarnation: _, node, stderr } = a_cause;
    let same_cause = (class, code, signal, node, stderr)
        == (&b_cause.class, &b_cause.code, &b_cause.signal, &b_cause.node, &b_cause.stderr);
    // These messages hold the time that the run took; the others say what a class alone does not.
    let timed = matches!(class, CauseClass::Normal | CauseClass::Crash | CauseClass::ReaperLost);
    let same_kind = message.starts_with(OVER_MEMORY) == b_cause.message.starts_with(OVER_MEMORY);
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

/// A chain of one level.
pub(crate) fn chain(cause: Cause) -> Arc<CauseChain> {
    Arc::new(CauseChain::of(cause))
}
