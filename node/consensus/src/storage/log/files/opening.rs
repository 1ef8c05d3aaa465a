//! Opens the files of the log, checks them, and removes what a crash has left unfinished.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use openraft::EntryPayload;
use pando_supervision::Command;

use super::LogFiles;
use super::salvage::Checkpoint;
use crate::storage::damage::{self, Cut};
use crate::storage::error::StorageError;
use crate::storage::folder;
use crate::storage::format::{decode_payload, newer_codec};
use crate::storage::log::positions::LogPositions;
use crate::storage::log::segment::{self, Segment};
use crate::storage::log::{Expectation, next_index, not_understood};

/// Keeps others from opening the log.
#[derive(Debug)]
pub(super) struct FolderLock(File);

impl FolderLock {
    /// Locks the folder again if the lock file was deleted.
    pub(super) fn renew(&mut self, folder: &Path) -> Result<(), StorageError> {
        if !folder.join("LOCK").exists() {
            *self = Self::take(folder)?;
        }
        Ok(())
    }

    fn take(folder: &Path) -> Result<Self, StorageError> {
        let file = File::create(folder.join("LOCK")).map_err(StorageError::io("open the log in", folder))?;
        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(StorageError::InUse(folder.to_owned())),
            Err(TryLockError::Error(error)) => Err(StorageError::io("lock the log in", folder)(error)),
        }
    }
}

impl Drop for FolderLock {
    fn drop(&mut self) {
        // Closing is not enough, because a process that was just forked shares the descriptor.
        _ = self.0.unlock();
    }
}

/// What a crash has left at the end of a log.
pub(super) struct UnfinishedEnd {
    files_without_records: Vec<Cut>,
    torn_record: Option<Cut>,
}

impl LogFiles {
    /// Opens and checks the log. If it ends in an unfinished write, as after a crash, that end is removed. The returned
    /// list says where this has happened. Only a new log needs room on the disk.
    pub fn open(folder: &Path) -> Result<(Self, Vec<Cut>), StorageError> {
        let mut files = Self::locked(folder)?;
        let end = files.read_files(None)?;
        files.ensure_contiguous()?;
        files.ensure_known_format()?;
        let cuts = files.cut(end)?;
        Ok((files, cuts))
    }

    /// See [`crate::storage::log::LogStore::open_expecting`].
    pub fn open_expecting(
        folder: &Path,
        expected: &Expectation,
    ) -> Result<(Self, Vec<Cut>, Option<String>), StorageError> {
        if !folder.try_exists().map_err(StorageError::io("look for", folder))?
            && !expected.needs_no_log()
            && let Err(what) = expected.check(&LogPositions::default())
        {
            return Err(StorageError::Contradiction {
                path: folder.into(),
                what,
            });
        }
        let mut files = Self::locked(folder)?;
        let error = match files.read_files(None).and_then(|end| files.ensure_whole(expected, end)) {
            Ok(end) => {
                let cuts = files.cut(end)?;
                return Ok((files, cuts, None));
            }
            Err(error) => error,
        };
        if let Some(damage) = error.damage()
            && let Some(cuts) = files.salvage(expected)?
        {
            return Ok((files, cuts, Some(damage)));
        }
        Err(error)
    }

    pub(super) fn locked(folder: &Path) -> Result<Self, StorageError> {
        folder::make(folder).map_err(StorageError::io("create", folder))?;
        Ok(Self {
            folder: folder.into(),
            segments: Vec::new(),
            positions: LogPositions::default(),
            places: BTreeMap::new(),
            unwritten: Vec::new(),
            is_marked: false,
            lock: FolderLock::take(folder)?,
        })
    }

    pub(super) fn list(&self) -> Result<Vec<(u64, PathBuf)>, StorageError> {
        segment::list(&self.folder).map_err(StorageError::io("list", &self.folder))
    }

    /// Reads the log anew, from its start or from a checkpoint on. This changes no file.
    pub(super) fn read_files(&mut self, from: Option<Checkpoint>) -> Result<UnfinishedEnd, StorageError> {
        self.segments.clear();
        self.places.clear();
        self.positions = LogPositions::default();
        let from = from.unwrap_or_default();
        let mut listed = self.list()?;
        listed.retain(|(start, _)| *start >= from.file);
        // This also syncs what a killed node has only written. Raft treats those records as stored from now on.
        for (_, path) in &listed {
            File::open(path).map_err(StorageError::io("open", path))?;
            forget_cached(path).map_err(StorageError::io("sync", path))?;
        }
        let files_without_records = take_files_without_records(&mut listed)?;
        let mut torn_record = None;
        for (number, (start, path)) in (1..).zip(&listed) {
            let offset = if *start == from.file { from.offset } else { 0 };
            torn_record = self.load(path, *start, offset, number == listed.len())?;
        }
        Ok(UnfinishedEnd {
            files_without_records,
            torn_record,
        })
    }

    /// Checks the log that was read, and returns its `end` if that may be cut.
    pub(super) fn ensure_whole(
        &self,
        expected: &Expectation,
        end: UnfinishedEnd,
    ) -> Result<UnfinishedEnd, StorageError> {
        self.ensure_contiguous()?;
        self.ensure_known_format()?;
        let Err(mut what) = expected.check(&self.positions) else {
            return Ok(end);
        };
        if let Some((_, newest)) = self.list()?.last() {
            what += &format!(
                " (the newest file is {})",
                newest.file_name().unwrap_or_default().display()
            );
        }
        Err(self.contradiction(what))
    }

    /// Removes an unfinished end, and gives a new log its first file.
    pub(super) fn cut(&mut self, end: UnfinishedEnd) -> Result<Vec<Cut>, StorageError> {
        let mut cuts = end.files_without_records;
        for Cut { path, .. } in &cuts {
            fs::remove_file(path).map_err(StorageError::io("remove", path))?;
        }
        if let Some(cut) = end.torn_record {
            self.newest().trim().map_err(StorageError::io("cut", &cut.path))?;
            cuts.push(cut);
        }
        if self.segments.is_empty() {
            let path = create_first_file(&self.folder).map_err(StorageError::io("open the log in", &self.folder))?;
            self.load(&path, 0, 0, true)?;
        }
        folder::sync(&self.folder).map_err(StorageError::io("sync the folder", &self.folder))?;
        cuts.retain(|cut| cut.bytes > 0);
        Ok(cuts)
    }

    /// Reads the next file from the offset `from` on. Returns its torn end, if it has one.
    fn load(&mut self, path: &Path, start: u64, from: usize, is_last: bool) -> Result<Option<Cut>, StorageError> {
        if !self.segments.is_empty() && self.end() != start {
            let end = self.end();
            let path = path.display();
            return Err(self.contradiction(format!(
                "the file before {path} ends at byte {end} of the log: a part is gone"
            )));
        }
        let bytes = fs::read(path).map_err(StorageError::io("read", path))?;
        let ending = damage::scan(path, &bytes, from, is_last, |record, place| {
            self.follow(record, start + place.start as u64, place.len())
                .map_err(|why| self.contradiction(why))
        })?;
        let offset = ending.offset as u64;
        let mut segment = Segment::open(path.to_owned(), start).map_err(StorageError::io("open", path))?;
        segment.used = offset;
        segment.last = self.positions.last;
        segment.marks_writes = ending.marks_writes;
        self.segments.push(segment);
        Ok(ending.is_torn.then(|| Cut {
            path: path.to_owned(),
            offset,
            bytes: bytes.len() as u64 - offset,
        }))
    }

    /// See [`crate::storage::log::LogStore::ensure_known_rules`].
    pub fn ensure_known_rules(&self, after: Option<u64>, known: u32) -> Result<(), StorageError> {
        let LogPositions { purged, last, .. } = self.positions();
        let end = next_index(last.map(|id| id.index));
        let first = next_index(purged.map(|id| id.index).max(after)).min(end);
        for record in self.stored(first, end) {
            let (id, stored) = record.map_err(StorageError::io("read", &self.folder))?;
            let unknown = |error| StorageError::NotUnderstood {
                path: self.folder.clone(),
                what: not_understood(id.index, &error),
            };
            let EntryPayload::Normal(sealed) = decode_payload(&stored).map_err(unknown)? else {
                continue;
            };
            let raised = sealed
                .decode()
                .map_err(unknown)?
                .commands
                .into_iter()
                .filter_map(|command| match command {
                    Command::RaiseRules(version) => Some(version),
                    _ => None,
                });
            if let Some(found) = raised.max().filter(|version| *version > known) {
                return Err(StorageError::NewerRules { found, known });
            }
        }
        Ok(())
    }

    // Checks that the first and the last entry of the log exist. Reading the files does not show that the oldest ones
    // are missing.
    fn ensure_contiguous(&self) -> Result<(), StorageError> {
        let LogPositions { purged, last, .. } = self.positions();
        let first = next_index(purged.map(|id| id.index));
        let Some(last) = last.map(|id| id.index).filter(|last| *last >= first) else {
            return Ok(());
        };
        for index in [first, last] {
            if !self.places.contains_key(&index) {
                return Err(self.contradiction(format!("entry {index} is missing: a file of the log is gone")));
            }
        }
        Ok(())
    }

    // Refuses a log that a newer build has written in a format that this build cannot read. Checking the newest entry
    // is enough, because a build never appends after an entry that it cannot read.
    fn ensure_known_format(&self) -> Result<(), StorageError> {
        let last = self.positions().last.map_or(0, |id| id.index);
        let newest = self
            .stored(last, last + 1)
            .next()
            .transpose()
            .map_err(StorageError::io("read", &self.folder))?;
        let Some((_, stored)) = newest else { return Ok(()) };
        let Some(newer) = decode_payload(&stored).err().as_ref().and_then(newer_codec) else {
            return Ok(());
        };
        let what = format!("{newer}, since its entry {last} at the latest");
        Err(StorageError::NewerFormat {
            path: self.folder.clone(),
            what,
        })
    }

    pub(super) fn contradiction(&self, what: String) -> StorageError {
        StorageError::Contradiction {
            path: self.folder.clone(),
            what,
        }
    }
}

/// Makes the next read of a file come from the disk.
///
/// Linux reports a failed write-back only once. It then keeps the pages as if they were written, and a later fsync
/// succeeds. A node that starts again after such an error would read entries from memory that its disk does not have.
pub fn forget_cached(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    file.sync_data()?; // Only clean pages are dropped.
    Ok(rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?)
}

/// Takes the newest files off the list if they have no whole record. A crash has come just after their creation.
fn take_files_without_records(listed: &mut Vec<(u64, PathBuf)>) -> Result<Vec<Cut>, StorageError> {
    let mut cuts = Vec::new();
    while let Some((_, path)) = listed.last() {
        let bytes = fs::read(path).map_err(StorageError::io("read", path))?;
        if !damage::lacks_first_record(&bytes) {
            break;
        }
        cuts.push(Cut {
            path: path.clone(),
            offset: 0,
            bytes: bytes.len() as u64,
        });
        listed.pop();
    }
    Ok(cuts)
}

fn create_first_file(folder: &Path) -> io::Result<PathBuf> {
    let path = segment::path_of(folder, 0);
    fs::write(&path, LogPositions::default().checkpoint()?)?;
    File::open(&path)?.sync_all()?;
    Ok(path)
}
