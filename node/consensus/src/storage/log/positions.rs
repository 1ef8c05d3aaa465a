//! Tracks the vote and the positions of a log, and how each record changes them.

use std::io;

use raft_log::RaftLogAction::{Append, Commit, PurgeUpto, SaveVote, TruncateAfter};
use raft_log::codeq::{Decode, Encode};

use crate::storage::format::{StoredLogId, StoredVote};
use crate::storage::wal::{NoUserData, Record};

const CHECKPOINT_VERSION: u8 = 1;

/// The vote of a log, and the ids of its last purged, last committed and last entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LogPositions {
    pub vote: Option<StoredVote>,
    pub purged: Option<StoredLogId>,
    pub committed: Option<StoredLogId>,
    pub last: Option<StoredLogId>,
}

impl LogPositions {
    /// Follows a record. If Raft cannot have made that change, this changes nothing and says why.
    pub fn follow(&mut self, record: &Record) -> Result<(), String> {
        let Self {
            vote,
            purged,
            committed,
            last,
        } = *self;
        let action = match record {
            Record::Action(action) => action,
            Record::Checkpoint(state) => {
                self.vote = state.vote().copied();
                self.purged = state.purged().copied();
                self.committed = state.committed().copied();
                self.last = state.last().copied();
                return Ok(());
            }
        };
        match *action {
            SaveVote(new) if Some(new) >= vote => self.vote = Some(new),
            SaveVote(new) => return Err(format!("the vote of term {} follows a newer one", new.term)),
            Append(id, _) if last.is_none_or(|last| last < id && last.index + 1 == id.index) => self.last = Some(id),
            Append(id, _) => return Err(format!("entry {} does not continue the entry before it", id.index)),
            Commit(id) if (committed..=last).contains(&Some(id)) => self.committed = Some(id),
            Commit(id) => return Err(format!("the commit index {} goes back or is beyond the log", id.index)),
            TruncateAfter(kept) if kept >= committed => self.last = last.min(kept),
            TruncateAfter(_) => return Err("a truncation removes committed entries".into()),
            PurgeUpto(id) => {
                self.purged = purged.max(Some(id));
                self.last = last.max(Some(id));
            }
        }
        Ok(())
    }

    /// The encoded record that holds these positions.
    pub fn checkpoint(&self) -> io::Result<Vec<u8>> {
        // raft-log has no constructor for the content of this record, so it is decoded from its values.
        let mut values = vec![CHECKPOINT_VERSION];
        self.vote.encode(&mut values)?;
        for id in [self.last, self.committed, self.purged] {
            id.encode(&mut values)?;
        }
        None::<NoUserData>.encode(&mut values)?;
        let mut record = Vec::new();
        Record::Checkpoint(Decode::decode(values.as_slice())?).encode(&mut record)?;
        Ok(record)
    }
}
