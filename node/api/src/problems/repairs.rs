//! Finds out when an operator or a new spec has given a member a fresh start.
//! What it did before is no problem any more. An automatic restart or try is no repair.

use pando_protocol::ids::Path;
use pando_supervision::cluster::HistoryEntry;

use super::facts::Facts;

/// A repair that lies further in the future was stamped by a wrong clock. It would hide all crashes until then.
const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// When the member was last repaired, in milliseconds since the Unix epoch.
pub(super) fn last_repair(facts: &Facts<'_>, path: &Path) -> Option<u64> {
    let own = facts.cluster.member(path).and_then(|member| member.repaired_at);
    std::iter::successors(Some(path.clone()), Path::parent)
        .map(|at| facts.last_fresh_start(&at))
        .chain([own])
        .flatten()
        .filter(|time| *time <= facts.seen.wall + CLOCK_TOLERANCE_MS)
        .max()
}

/// The same for a process, or for any worker of a pool.
pub(super) fn last_repair_of_workers(facts: &Facts<'_>, path: &Path) -> Option<u64> {
    let Some(pool) = facts.cluster.supervisor(path) else {
        return last_repair(facts, path);
    };
    pool.children
        .iter()
        .filter_map(|id| last_repair(facts, &path.child(id)))
        .max()
}

/// When the process that caused these endings was last repaired. If it was removed, none of them counts.
pub(super) fn last_repair_of_culprit(facts: &Facts<'_>, entry: &HistoryEntry) -> Option<u64> {
    let culprit = &entry.cause.innermost()?.path;
    if facts.cluster.member(culprit).is_none() {
        return Some(entry.last);
    }
    last_repair(facts, culprit)
}

/// Whether the process was repaired, and has not crashed since.
pub(super) fn is_repaired(facts: &Facts<'_>, path: &Path) -> bool {
    let Some(member) = facts.cluster.member(path) else {
        return false;
    };
    let last_crash = member.history.iter().rev().find(|entry| entry.charged);
    last_crash.is_some_and(|crash| last_repair(facts, path) >= Some(crash.last))
}
