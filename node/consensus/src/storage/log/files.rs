//! Reads and writes the files of the Raft log. Every function here may block on the disk.
#![expect(
    clippy::disallowed_methods,
    reason = "runs at the start of a node, and then on the storage thread"
)]

mod opening;
mod salvage;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use raft_log::RaftLogAction::{self, Append, Commit, PurgeUpto, SaveVote, TruncateAfter};
use raft_log::codeq::{Decode, Encode};

use self::opening::FolderLock;
#[cfg(test)]
pub(super) use self::opening::forget_cached;
use super::positions::LogPositions;
use super::segment::{self, Segment};
use super::{FileExtent, Inventory, LogExtent, LogFile, LogOptions, next_index, not_understood};
use crate::storage::error::StorageError;
use crate::storage::folder;
use crate::storage::format::{StoredLogId, StoredVote, decode_payload};
use crate::storage::last_entry::LastEntry;
use crate::storage::wal::{Record, RecordedPayload, Records};
use crate::types::Entry;

/// The open log. After a failed change or flush, it must be opened again before anything else is written.
#[derive(Debug)]
pub(super) struct LogFiles {
    folder: PathBuf,
    /// The oldest file comes first. An open log has at least one.
    segments: Vec<Segment>,
    positions: LogPositions,
    /// The position and the length of the record of each entry, by index.
    places: BTreeMap<u64, (u64, usize)>,
    /// The records for the next flush.
    unwritten: Vec<u8>,
    /// Whether `unwritten` begins with a checkpoint that is not the first of its file.
    is_marked: bool,
    lock: FolderLock,
}

/// A change of the log.
#[derive(Debug, Clone)]
pub(super) enum LogChange {
    /// Changes nothing, and only causes a sync.
    None,
    Vote(StoredVote),
    Append(Vec<(StoredLogId, RecordedPayload)>),
    /// Removes the entries after this one.
    Truncate(Option<StoredLogId>),
    /// Removes the entries up to and including this one.
    Purge(StoredLogId),
}

impl LogFiles {
    pub(super) fn positions(&self) -> LogPositions {
        self.positions
    }

    pub(super) fn extent(&self) -> LogExtent {
        let LogPositions { purged, last, .. } = self.positions;
        let files = self.segments.iter().map(|file| FileExtent {
            last: file.last.map(|id| id.index),
            bytes: file.used,
        });
        LogExtent {
            purged: purged.map(|id| id.index),
            last: last.map(|id| id.index),
            files: files.collect(),
        }
    }

    pub(super) fn inventory(&self, stored: LastEntry) -> Inventory {
        let mut files = Vec::new();
        let mut abandoned = None;
        for segment in &self.segments {
            if segment.is_abandoned {
                abandoned = abandoned.max(segment.last);
            } else {
                files.push(LogFile::of(segment));
            }
        }
        Inventory {
            stored,
            files,
            abandoned,
        }
    }

    /// Reads the entries from `from` up to but not including `to`. The read stops after the entry that reaches `limit`
    /// bytes.
    pub(super) fn read(&self, from: u64, to: u64, limit: usize) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for record in self.stored(from, to) {
            let (id, stored) = record.map_err(StorageError::io("read the log in", &self.folder))?;
            let payload = decode_payload(&stored)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, not_understood(id.index, &error)))?;
            entries.push(Entry {
                log_id: id.into(),
                payload,
            });
            bytes += stored.len();
            if bytes >= limit {
                break;
            }
        }
        Ok(entries)
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The position after the last written record, in bytes since the log was created.
    pub(super) fn end(&self) -> u64 {
        self.segments.last().map_or(0, Segment::end)
    }

    /// Adds a commit index and a change, for the next [`Self::flush`].
    pub(super) fn change(
        &mut self,
        committed: Option<StoredLogId>,
        change: &LogChange,
        options: &LogOptions,
    ) -> io::Result<()> {
        let mut add = |action| self.add(action, options);
        if let Some(committed) = committed {
            add(Commit(committed))?;
        }
        match change {
            LogChange::None => Ok(()),
            LogChange::Vote(vote) => add(SaveVote(*vote)),
            LogChange::Append(entries) => entries
                .iter()
                .try_for_each(|(id, payload)| add(Append(*id, payload.clone()))),
            LogChange::Truncate(last) => add(TruncateAfter(*last)),
            LogChange::Purge(through) => add(PurgeUpto(*through)),
        }
    }

    /// Writes and syncs all changes.
    pub(super) fn flush(&mut self, options: &LogOptions) -> io::Result<()> {
        let records = std::mem::take(&mut self.unwritten);
        let is_marked = std::mem::take(&mut self.is_marked);
        let last = self.positions.last;
        let newest = self.newest();
        newest.write(&records, options.file_bytes as u64)?;
        newest.last = last;
        newest.marks_writes |= is_marked;
        Ok(())
    }

    /// Deletes the older files that have only purged entries. The purge must be flushed.
    pub(super) fn delete_purged(&mut self) -> io::Result<()> {
        let purged = self.positions.purged;
        let is_spare = |file: &Segment| file.last <= purged && (purged.is_some() || file.is_abandoned);
        while self.segments.len() > 1 && is_spare(&self.segments[0]) {
            match fs::remove_file(&self.segments[0].path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            self.segments.remove(0);
            // A crash must not bring back an older file without the ones after it.
            folder::sync(&self.folder)?;
        }
        Ok(())
    }

    fn add(&mut self, action: RaftLogAction<Records>, options: &LogOptions) -> io::Result<()> {
        if self.unwritten.is_empty() && (options.fills_ahead || self.newest().marks_writes) {
            self.unwritten = self.positions.checkpoint()?;
            self.is_marked = true;
        }
        let record = Record::Action(action);
        let position = self.end() + self.unwritten.len() as u64;
        let length = record.encode(&mut self.unwritten)?;
        self.follow(&record, position, length)
            .map_err(|why| io::Error::new(io::ErrorKind::InvalidInput, why))?;
        if self.newest().used + self.unwritten.len() as u64 >= options.file_bytes as u64 {
            self.flush(options)?;
            self.begin_file()?;
        }
        Ok(())
    }

    /// Updates the positions and the places of the entries.
    fn follow(&mut self, record: &Record, position: u64, length: usize) -> Result<(), String> {
        self.positions.follow(record)?;
        match record {
            Record::Action(Append(id, _)) => _ = self.places.insert(id.index, (position, length)),
            Record::Action(TruncateAfter(last)) => _ = self.places.split_off(&next_index(last.map(|id| id.index))),
            Record::Action(PurgeUpto(id)) => self.places = self.places.split_off(&(id.index + 1)),
            Record::Action(SaveVote(_) | Commit(_)) | Record::Checkpoint(_) => {}
        }
        Ok(())
    }

    /// The newest file must be flushed. So only the last file of a log can have a torn end or zeros.
    fn begin_file(&mut self) -> io::Result<()> {
        self.newest().trim()?;
        let path = segment::path_of(&self.folder, self.end());
        File::create_new(&path)?;
        folder::sync(&self.folder)?;
        self.segments.push(Segment::open(path, self.end())?);
        self.unwritten = self.positions.checkpoint()?;
        Ok(())
    }

    fn newest(&mut self) -> &mut Segment {
        self.segments.last_mut().expect("an open log has a file")
    }

    /// The ids and the encoded payloads of the entries from `from` up to but not including `to`.
    fn stored(&self, from: u64, to: u64) -> impl Iterator<Item = io::Result<(StoredLogId, Bytes)>> {
        self.places.range(from..to).map(|(index, &(position, length))| {
            let missing = || io::Error::new(io::ErrorKind::InvalidData, format!("log entry {index} is missing"));
            let file = self
                .segments
                .iter()
                .rfind(|file| file.start <= position)
                .ok_or_else(missing)?;
            match Record::decode(file.read(position, length)?.as_slice())? {
                Record::Action(Append(id, RecordedPayload(payload))) if id.index == *index => Ok((id, payload)),
                _ => Err(missing()),
            }
        })
    }
}
