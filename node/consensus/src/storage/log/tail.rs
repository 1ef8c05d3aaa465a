//! Holds the newest entries of the log, in memory.

use std::collections::VecDeque;

use openraft::EntryPayload;

use crate::types::Entry;

/// The bytes that an entry takes in memory, in addition to its encoded batch.
const OVERHEAD: usize = 128;

/// Consecutive entries that end with the last entry of the log.
#[derive(Debug, Default)]
pub(super) struct Tail {
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl Tail {
    /// Appends entries, and then drops the oldest ones until the rest takes at most `most` bytes.
    pub(super) fn extend(&mut self, entries: Vec<Entry>, most: usize) {
        for entry in entries {
            if self
                .entries
                .back()
                .is_some_and(|last| last.log_id.index + 1 != entry.log_id.index)
            {
                *self = Self::default();
            }
            self.bytes += weight(&entry);
            self.entries.push_back(entry);
        }
        while self.bytes > most
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= weight(&oldest);
        }
    }

    /// Forgets the entries from this index on.
    pub(super) fn truncate(&mut self, first_gone: u64) {
        while let Some(gone) = self.entries.pop_back_if(|entry| entry.log_id.index >= first_gone) {
            self.bytes -= weight(&gone);
        }
    }

    /// Forgets the entries up to and including this index.
    pub(super) fn purge(&mut self, through: u64) {
        while let Some(gone) = self.entries.pop_front_if(|entry| entry.log_id.index <= through) {
            self.bytes -= weight(&gone);
        }
    }

    /// The index of the newest entry, or `None` if the tail is empty.
    pub(super) fn last_index(&self) -> Option<u64> {
        self.entries.back().map(|entry| entry.log_id.index)
    }

    /// Reads the entries from `from` up to but not including `to`, until `limit` bytes are reached. Returns `None` if
    /// the tail is empty or begins after `from`.
    pub(super) fn read(&self, from: u64, to: u64, limit: usize) -> Option<Vec<Entry>> {
        let skipped = usize::try_from(from.checked_sub(self.entries.front()?.log_id.index)?).ok()?;
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let is_below_limit = bytes < limit;
            bytes += weight(entry);
            is_below_limit && entry.log_id.index < to
        };
        Some(self.entries.iter().skip(skipped).take_while(fits).cloned().collect())
    }
}

/// The approximate size of an entry in memory, in bytes.
pub(super) fn weight(entry: &Entry) -> usize {
    OVERHEAD
        + if let EntryPayload::Normal(sealed) = &entry.payload {
            sealed.bytes().len()
        } else {
            0
        }
}
