//! Checks that the Raft log holds what the snapshot and the other files of its voter require.

use super::next_index;
use super::positions::LogPositions;
use crate::storage::format::StoredLogId;
use crate::storage::last_entry::LastEntry;

/// What the other files of a voter say about its log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Expectation {
    /// The last entry of the snapshot.
    pub snapshot: Option<StoredLogId>,
    /// What the log has held before.
    pub stored: LastEntry,
    /// Whether the whole log may be lost if the snapshot ends with the stored entry. That gives up entries which were not
    /// recorded yet, so it is only for a voter that cannot get them from a leader.
    pub may_begin_anew: bool,
}

impl Expectation {
    pub(super) fn needs_no_log(&self) -> bool {
        self.may_begin_anew && self.snapshot.is_some() && self.snapshot == self.stored.entry
    }

    /// Says what a log with these positions has lost, if anything.
    pub(super) fn check(&self, log: &LogPositions) -> Result<(), String> {
        let last = log.last.map(|id| id.index);
        if let Some(stored) = self.stored.entry
            && log.last < Some(stored)
        {
            let end = match last {
                Some(index) => format!("ends at entry {index}"),
                None => "is empty or missing".into(),
            };
            return Err(format!(
                "the log {end}, but this voter had stored entry {}",
                stored.index
            ));
        }
        if let Some(stored) = self.stored.vote
            && log.vote < Some(stored)
        {
            return Err(format!("the log has lost the vote of term {}", stored.term));
        }
        ensure_follows(log, self.snapshot.map(|id| id.index))
    }
}

/// Checks that a log continues the snapshot whose last index is `snapshot`. It fails in two cases.
///
/// First, there may be a snapshot but a log that was never written. The real log is then lost, and with it the saved
/// vote, so this voter might vote twice in a term. Second, the log may have purged entries that the snapshot lacks.
pub(super) fn ensure_follows(log: &LogPositions, snapshot: Option<u64>) -> Result<(), String> {
    if snapshot.is_some() && log.vote.is_none() && log.last.is_none() {
        return Err("it is empty, but there is a snapshot: the log that belongs to it is gone".into());
    }
    let purged = log.purged.map(|id| id.index);
    if purged <= snapshot {
        return Ok(());
    }
    let covered = match snapshot {
        Some(index) => format!("the snapshot ends at {index}"),
        None => "there is no snapshot".into(),
    };
    Err(format!(
        "its first entry is {}, but {covered}: the newer snapshot is missing",
        next_index(purged)
    ))
}
