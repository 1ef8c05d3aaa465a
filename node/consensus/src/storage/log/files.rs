//! Reads and writes the files of the Raft log with the `raft-log` crate. Every function here may block on the disk.
#![expect(clippy::disallowed_methods, reason = "runs at the start of a node, and then on the storage thread")]

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::EntryPayload;
use pando_node_host::disk::room;
use pando_supervision::Command;
use raft_log::RaftLog;
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::codeq::Span;

use super::{Cut, FileExtent, LogExtent, LogOptions, next_index, not_understood};
use crate::storage::error::StorageError;
use crate::storage::format::{StoredLogId, StoredVote, decode_payload, newer_codec};
use crate::storage::wal::{Flushed, RecordedPayload, Records};
use crate::storage::{damage, folder};
use crate::types::Entry;

/// The open log.
#[derive(Debug)]
pub(super) struct LogFiles {
    log: RaftLog<Records>,
    folder: PathBuf,
}

/// The vote of a log, and the ids of its last purged, last committed and last entry.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogPositions {
    pub(super) vote: Option<StoredVote>,
    pub(super) purged: Option<StoredLogId>,
    pub(super) committed: Option<StoredLogId>,
    pub(super) last: Option<StoredLogId>,
}

/// A change of the log.
#[derive(Debug, Clone)]
pub(super) enum LogChange {
    /// Changes nothing, and only causes a sync.
    None,
    Vote(StoredVote),
    Append(Vec<(StoredLogId, RecordedPayload)>),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Removes the entries up to and including this one.
    Purge(StoredLogId),
}

impl LogFiles {
    /// Opens and checks the log. If a file ends in an incomplete record, as after a crash, that record is removed. The
    /// returned list says where this has happened.
    pub(super) fn open(folder: &Path, options: &LogOptions) -> Result<(Self, Vec<Cut>), StorageError> {
        folder::make(folder).map_err(StorageError::io("create", folder))?;
        for file in damage::log_files(folder)? {
            forget_cached(&file).map_err(StorageError::io("sync", &file))?;
        }
        let before = damage::sizes(folder)?;
        let config = Arc::new(configuration(folder, options)?);
        let log = match RaftLog::open(config.clone()) {
            // After it has cut a record off, raft-log begins a new file. The second try finds a whole log, and writes nothing.
            Err(error) if room::is_lacking(&error) => RaftLog::open(config),
            opened => opened,
        };
        let log = log.map_err(|error| damage::why_refused(folder, error))?;
        let cuts = damage::cut_off(before)?;
        let files = Self { log, folder: folder.into() };
        files.sync_newest()?;
        files.ensure_contiguous()?;
        files.ensure_known_format()?;
        Ok((files, cuts))
    }

    pub(super) fn positions(&self) -> LogPositions {
        let state = self.log.log_state();
        LogPositions {
            vote: state.vote().copied(),
            purged: state.purged().copied(),
            committed: state.committed().copied(),
            last: state.last().copied(),
        }
    }

    pub(super) fn extent(&self) -> LogExtent {
        let stat = self.log.stat();
        let LogPositions { purged, last, .. } = self.positions();
        let files = stat.closed_chunks.iter().chain([&stat.open_chunk]);
        let files = files.map(|file| FileExtent { last: file.log_state.last().map(|id| id.index), bytes: file.size });
        LogExtent { purged: purged.map(|id| id.index), last: last.map(|id| id.index), files: files.collect() }
    }

    /// Reads the entries from `from` up to but not including `to`. The read stops after the entry that reaches `limit`
    /// bytes.
    pub(super) fn read(&self, from: u64, to: u64, limit: usize) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for record in self.log.read(from, to) {
            let (id, RecordedPayload(stored)) = record.map_err(StorageError::io("read the log in", &self.folder))?;
            let payload = decode_payload(&stored)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, not_understood(id.index, &error)))?;
            entries.push(Entry { log_id: id.into(), payload });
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

    /// The position after the last record, in bytes since the log was created.
    pub(super) fn end(&mut self) -> io::Result<u64> {
        Ok(self.log.append([])?.end().0)
    }

    /// Asks raft-log's flush thread to write and sync all changes. That thread then calls `flushed`.
    pub(super) fn flush(&mut self, flushed: Flushed) -> io::Result<()> {
        self.log.flush(true, Some(flushed))
    }

    /// Waits until the flush thread has nothing to do. Returns the error that has ended it, if there is one.
    pub(super) fn settle(&self) -> io::Result<()> {
        self.log.wait_worker_idle()
    }

    /// Adds a commit index and a change, for the next [`Self::flush`].
    pub(super) fn change(&mut self, committed: Option<StoredLogId>, change: LogChange) -> io::Result<()> {
        if let Some(committed) = committed {
            self.log.commit(committed)?;
        }
        match change {
            LogChange::None => Ok(()),
            LogChange::Vote(vote) => self.log.save_vote(vote).map(drop),
            LogChange::Append(records) => self.log.append(records).map(drop),
            LogChange::Truncate(first_gone) => self.log.truncate(first_gone).map(drop),
            LogChange::Purge(through) => self.log.purge(through).map(drop),
        }
    }

    /// See [`super::LogStore::ensure_known_rules`].
    pub(super) fn ensure_known_rules(&self, after: Option<u64>, known: u32) -> Result<(), StorageError> {
        let LogPositions { purged, last, .. } = self.positions();
        let end = next_index(last.map(|id| id.index));
        let first = next_index(purged.map(|id| id.index).max(after)).min(end);
        for record in self.log.read(first, end) {
            let (id, RecordedPayload(stored)) = record.map_err(StorageError::io("read", &self.folder))?;
            let unknown = |error| self.contradiction(not_understood(id.index, &error));
            let EntryPayload::Normal(sealed) = decode_payload(&stored).map_err(unknown)? else { continue };
            let raised = sealed.decode().map_err(unknown)?.commands.into_iter().filter_map(|command| match command {
                Command::RaiseRules(version) => Some(version),
                _ => None,
            });
            if let Some(found) = raised.max().filter(|version| *version > known) {
                return Err(StorageError::NewerRules { found, known });
            }
        }
        Ok(())
    }

    // Syncs the newest log file and the folder. A killed node may have left records that it wrote but did not sync.
    // Raft treats them as stored after this start, so they must survive a power failure. Older files need no sync,
    // because each was synced before the next one got its first record.
    fn sync_newest(&self) -> Result<(), StorageError> {
        let files = damage::log_files(&self.folder)?;
        if let Some(newest) = files.last() {
            File::open(newest).and_then(|file| file.sync_all()).map_err(StorageError::io("sync", newest))?;
        }
        folder::sync(&self.folder).map_err(StorageError::io("sync the folder", &self.folder))
    }

    // Checks that the first and the last entry of the log can be read. raft-log itself checks that the records are
    // consecutive, but it does not notice if the oldest files are missing.
    fn ensure_contiguous(&self) -> Result<(), StorageError> {
        let LogPositions { purged, last, .. } = self.positions();
        let first = next_index(purged.map(|id| id.index));
        let Some(last) = last.map(|id| id.index).filter(|last| *last >= first) else { return Ok(()) };
        for index in [first, last] {
            if self.log.read(index, index + 1).next().is_none() {
                return Err(self.contradiction(format!("entry {index} is missing: a file of the log is gone")));
            }
        }
        Ok(())
    }

    // Refuses a log that a newer build has written in a format that this build cannot read. Checking the newest entry
    // is enough, because a build never appends after an entry that it cannot read.
    fn ensure_known_format(&self) -> Result<(), StorageError> {
        let last = self.positions().last.map_or(0, |id| id.index);
        let newest =
            self.log.read(last, last + 1).next().transpose().map_err(StorageError::io("read", &self.folder))?;
        let Some((_, RecordedPayload(stored))) = newest else { return Ok(()) };
        let Some(newer) = decode_payload(&stored).err().as_ref().and_then(newer_codec) else { return Ok(()) };
        let what = format!("{newer}, since its entry {last} at the latest");
        Err(StorageError::NewerFormat { path: self.folder.clone(), what })
    }

    fn contradiction(&self, what: String) -> StorageError {
        StorageError::Contradiction { path: self.folder.clone(), what }
    }
}

/// Makes the next read of a file come from the disk.
///
/// Linux reports a failed write-back only once. It then keeps the pages as if they were written, and a later fsync
/// succeeds. A node that starts again after such an error would read entries from memory that its disk does not have.
pub(super) fn forget_cached(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    file.sync_data()?; // Only clean pages are dropped.
    Ok(rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?)
}

fn configuration(folder: &Path, options: &LogOptions) -> Result<raft_log::Config, StorageError> {
    let Some(text) = folder.to_str() else {
        let source = io::Error::new(io::ErrorKind::InvalidInput, "the path is not UTF-8");
        return Err(StorageError::Io { doing: "use", path: folder.to_owned(), source });
    };
    let mut config = raft_log::Config::new(text);
    config.log_cache_capacity = Some(options.cache_bytes);
    // raft-log limits its cache of entries both by bytes and by number. Set the number high, so that normally only the
    // byte limit applies. Even a million empty entries take at most 128 MB.
    config.log_cache_max_items = Some(1 << 20);
    config.wal.chunk_max_size = Some(options.file_bytes);
    config.wal.flush_batch_wait = Some(options.flush_window);
    config.wal.flush_queue_max_bytes = Some(options.flush_queue_bytes);
    // Files are read once from start to end, so the default buffer of 64 MiB gains nothing.
    config.wal.read_buffer_size = Some(1 << 20);
    config.wal.truncate_incomplete_record = Some(true);
    Ok(config)
}
