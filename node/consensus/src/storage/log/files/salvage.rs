//! Opens a Raft log without its damaged files. It repairs no entry, but drops those that a snapshot covers.
//!
//! Every file begins with a checkpoint, and so does every write into a file that is filled ahead. A checkpoint repeats the
//! vote and all positions, so the log can begin there. Each step here leaves files from which the next start can do the same.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use pando_client::replace::FileReplacement;
use raft_log::RaftLogAction::PurgeUpto;
use raft_log::codeq::Decode;

use super::{LogChange, LogFiles};
use crate::storage::damage::Cut;
use crate::storage::error::StorageError;
use crate::storage::folder;
use crate::storage::format::{StoredLogId, StoredVote};
use crate::storage::log::positions::LogPositions;
use crate::storage::log::segment::{self, Segment};
use crate::storage::log::{Expectation, LogFile, LogOptions, rewind};
use crate::storage::wal::{CHECKPOINT_TYPE, Record};

/// The place of a checkpoint.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Checkpoint {
    /// The start of its file.
    pub file: u64,
    pub offset: usize,
}

impl LogFiles {
    /// Works like [`Self::purge_covered_damage`]. It also replaces a log that has nothing beyond the snapshot, if it may.
    pub(super) fn salvage(&mut self, expected: &Expectation) -> Result<Option<Vec<Cut>>, StorageError> {
        let purged = self.purge_covered_damage(expected);
        let is_damaged = match &purged {
            Ok(cuts) => cuts.is_none(),
            Err(error) => error.damage().is_some(),
        };
        if !is_damaged || !expected.needs_no_log() || self.positions.last > expected.snapshot {
            return purged;
        }
        self.begin_anew(expected)
            .map_err(StorageError::io("write the log in", &self.folder))?;
        self.purge_covered_damage(expected)
    }

    /// Adds a file whose checkpoint continues the snapshot.
    fn begin_anew(&self, expected: &Expectation) -> io::Result<()> {
        let start = match segment::list(&self.folder)?.last() {
            Some((start, path)) => start + fs::metadata(path)?.len(),
            None => 0,
        };
        // The recorded vote may be older than the snapshot, but this voter has followed the leader of its last entry.
        let followed = expected.snapshot.map(|StoredLogId { term, node, .. }| StoredVote {
            term,
            node,
            committed: true,
        });
        let positions = LogPositions {
            vote: self.positions.vote.max(expected.stored.vote).max(followed),
            purged: expected.snapshot,
            committed: expected.snapshot,
            last: expected.snapshot,
        };
        write_file(&segment::path_of(&self.folder, start), &positions.checkpoint()?)
    }

    /// Purges the log up to the snapshot, if the rest is whole. Returns the cuts at its end. If the snapshot does not
    /// cover the damage, this changes nothing, and fails or returns `None`.
    fn purge_covered_damage(&mut self, expected: &Expectation) -> Result<Option<Vec<Cut>>, StorageError> {
        let Some(snapshot) = expected.snapshot else {
            return Ok(None);
        };
        let Some(checkpoint) = self.last_checkpoint_within(snapshot)? else {
            return Ok(None);
        };
        let end = self.read_files(Some(checkpoint))?;
        if self.positions.last < Some(snapshot) {
            return Ok(None);
        }
        self.follow(&Record::Action(PurgeUpto(snapshot)), 0, 0)
            .map_err(|why| self.contradiction(why))?;
        let end = self.ensure_whole(expected, end)?;

        let cuts = self.cut(end)?;
        self.delete_before(checkpoint)
            .map_err(StorageError::io("purge the log in", &self.folder))?;
        self.read_files(None)?;
        let options = LogOptions::default();
        self.change(None, &LogChange::Purge(snapshot), &options)
            .and_then(|()| self.flush(&options))
            .map_err(StorageError::io("write the log in", &self.folder))?;
        Ok(Some(cuts))
    }

    /// See [`crate::storage::log::LogStore::open_remains`].
    pub fn open_remains(folder: &Path, snapshot: Option<StoredLogId>) -> Result<Self, StorageError> {
        let mut files = Self::locked(folder)?;
        let from = match snapshot {
            Some(snapshot) => files.last_checkpoint_within(snapshot)?,
            None => None,
        };
        if let Err(error) = files.read_files(from)
            && error.damage().is_none()
        {
            return Err(error);
        }
        let last = files.places.values().next_back();
        let end = last.map_or(0, |(position, length)| position + *length as u64);
        drop(files);
        rewind::cut_at(folder, end).map_err(StorageError::io("cut", folder))?;
        let expected = Expectation {
            snapshot,
            ..Expectation::default()
        };
        match Self::open_expecting(folder, &expected) {
            Ok((files, ..)) => Ok(files),
            Err(error) if error.damage().is_some() => {
                rewind::cut_at(folder, 0).map_err(StorageError::io("cut", folder))?;
                Ok(Self::open(folder)?.0)
            }
            Err(error) => Err(error),
        }
    }

    /// See [`crate::storage::log::LogStore::abandon`]. After an error, the log goes on in its old file.
    pub fn abandon(&mut self, damaged: &Path) -> io::Result<()> {
        let Some(place) = self.segments.iter().position(|file| file.path == damaged) else {
            return Ok(());
        };
        if place + 1 == self.segments.len() {
            self.restore_folder()?;
            let path = segment::path_of(&self.folder, self.end());
            let checkpoint = self.positions.checkpoint()?;
            let mut segment = write_file(&path, &checkpoint)
                .and_then(|()| Segment::open(path.clone(), self.end()))
                .inspect_err(|_| _ = fs::remove_file(&path))?;
            segment.used = checkpoint.len() as u64;
            segment.last = self.positions.last;
            self.segments.push(segment);
        }
        for file in &mut self.segments[..=place] {
            file.is_abandoned = true;
        }
        Ok(())
    }

    /// Describes a missing or abandoned file that a restart would need beside the `snapshot`. This reads no records.
    pub fn loss_beyond(&self, snapshot: Option<StoredLogId>) -> Option<String> {
        let (newest, older) = self.segments.split_last()?;
        let mut needed = older.iter().filter(|file| file.last > snapshot).chain([newest]);
        needed.find_map(|file| {
            if file.is_abandoned {
                return Some(format!("{} is damaged or missing", file.path.display()));
            }
            LogFile::of(file).check_presence().err()?.damage()
        })
    }

    /// This does not create the data folder. If that is gone, a new one might be on the wrong disk.
    fn restore_folder(&mut self) -> io::Result<()> {
        if !self.folder.is_dir() {
            DirBuilder::new().mode(0o700).create(&self.folder)?;
            folder::sync(&self.folder.join(".."))?;
        }
        Ok(self.lock.renew(&self.folder)?)
    }

    /// The last checkpoint at which the log had no entry beyond the snapshot. All later entries follow it.
    fn last_checkpoint_within(&self, snapshot: StoredLogId) -> Result<Option<Checkpoint>, StorageError> {
        for (file, path) in self.list()?.into_iter().rev() {
            let bytes = fs::read(&path).map_err(StorageError::io("read", &path))?;
            if let Some(offset) = last_checkpoint_in(&bytes, snapshot) {
                return Ok(Some(Checkpoint { file, offset }));
            }
        }
        Ok(None)
    }

    /// Makes the checkpoint the start of the oldest file. The log must have been read from there.
    fn delete_before(&self, checkpoint: Checkpoint) -> io::Result<()> {
        for (start, path) in segment::list(&self.folder)? {
            if start < checkpoint.file {
                fs::remove_file(path)?;
            }
        }
        if checkpoint.offset > 0 {
            let first = &self.segments[0];
            let start = first.start + checkpoint.offset as u64;
            let rest = first.read(start, first.used as usize - checkpoint.offset)?;
            write_file(&segment::path_of(&self.folder, start), &rest)?;
            fs::remove_file(&first.path)?;
        }
        folder::sync(&self.folder)
    }
}

/// This steps over intact records, because a message may hold bytes that look like a checkpoint.
fn last_checkpoint_in(bytes: &[u8], snapshot: StoredLogId) -> Option<usize> {
    let mut found = None;
    let mut rest = bytes;
    while !rest.is_empty() {
        let offset = bytes.len() - rest.len();
        match Record::decode(&mut rest) {
            Ok(Record::Checkpoint(state)) if state.last().is_none_or(|last| last.index <= snapshot.index) => {
                found = Some(offset);
            }
            Ok(_) => {}
            Err(_) => {
                let next = (offset + 1..bytes.len()).find(|at| bytes[*at..].starts_with(&CHECKPOINT_TYPE));
                rest = &bytes[next.unwrap_or(bytes.len())..];
            }
        }
    }
    found
}

/// Creates a file of the log, which a crash leaves either whole or missing.
fn write_file(path: &Path, records: &[u8]) -> io::Result<()> {
    FileReplacement::of(path)
        .through(path.with_file_name("new.tmp"))
        .write(records)
}
