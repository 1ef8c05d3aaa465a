//! Keeps each write to the Raft log until it is synced, so that it can be repeated after a full disk.
//!
//! If a write fails for lack of room, this module closes the log, cuts off all that was not acknowledged, and opens it
//! again. It repeats the writes once it has released a piece of the reserve, or once there is room. Raft notices only
//! that they take long, as on a frozen disk.

use std::io;
use std::path::{Path, PathBuf};

use pando_node_host::disk::{Disk, DiskSpace, Reserve, room};

use super::files::{LogChange, LogFiles};
use super::{LogOptions, rewind};
use crate::storage::error::StorageError;
use crate::storage::format::StoredLogId;

/// The writes are repeated once this percentage of the disk's margin is free.
const RESUME_AT: u64 = 10;
/// A try that fails reads the whole log again. The free space does not show a quota, so the number of pauses between
/// two tries doubles up to this limit. After this many pauses, the writes are tried even if there seems to be no room.
const MOST_PAUSES: u32 = 128;

/// A change of the log, and who waits for it.
pub(super) struct LogWrite {
    pub committed: Option<StoredLogId>,
    pub change: LogChange,
    pub disk: Disk,
    pub answer: Answer,
}

type OnAnswer = dyn FnOnce(io::Result<()>) + Send;

/// Tells whether a write is synced. If it is dropped before, it reports a failure, so nobody waits for ever.
pub(super) struct Answer(Option<Box<OnAnswer>>);

impl Answer {
    pub fn new(callback: impl FnOnce(io::Result<()>) + Send + 'static) -> Self {
        Self(Some(Box::new(callback)))
    }

    fn send(mut self, result: io::Result<()>) {
        if let Some(callback) = self.0.take() {
            callback(result);
        }
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        if let Some(callback) = self.0.take() {
            callback(Err(ended()));
        }
    }
}

/// The error for a call that the storage thread did not answer.
pub(super) fn ended() -> io::Error {
    io::Error::other("the thread that writes the log has ended, which is a bug: start the node again")
}

/// The files of the log, and the writes that are not synced yet. All methods block.
pub(super) struct OpenLog {
    /// This is `None` after a failed write, until the files are opened again.
    files: Option<LogFiles>,
    folder: PathBuf,
    pub options: LogOptions,
    /// The oldest comes first.
    unsynced: Vec<LogWrite>,
    /// The position after the last write that was acknowledged.
    synced_end: u64,
    /// For how many pauses the writes have been waiting for room, if they wait.
    waited: Option<u32>,
    /// The least number of pauses before the next try.
    backoff: u32,
    /// The error after which no further write is tried.
    fatal: Option<io::Error>,
    /// Why the files could not be opened again. That ends the node only once it has room to save its state from memory.
    loss: Option<io::Error>,
}

impl OpenLog {
    pub fn new(files: LogFiles, options: LogOptions) -> Self {
        let folder = files.folder().to_owned();
        let synced_end = files.end();
        Self {
            files: Some(files),
            folder,
            options,
            unsynced: Vec::new(),
            synced_end,
            waited: None,
            backoff: 0,
            fatal: None,
            loss: None,
        }
    }

    pub fn files(&self) -> io::Result<&LogFiles> {
        if self.fatal.is_some() {
            return Err(self.refusal());
        }
        self.files.as_ref().ok_or_else(|| self.refusal())
    }

    /// Whether the files could not be opened again, and the log waits for room before it fails.
    pub fn is_lost(&self) -> bool {
        self.loss.is_some() && self.fatal.is_none()
    }

    /// See [`super::LogStore::abandon`]. All writes must be synced.
    pub fn abandon(&mut self, damaged: &Path) -> io::Result<()> {
        let (Some(files), None) = (&mut self.files, &self.fatal) else {
            return Err(self.refusal());
        };
        files.abandon(damaged)?;
        self.synced_end = files.end();
        files.delete_purged()
    }

    /// See [`super::LogStore::close_if_lost`].
    pub fn close_if_lost(&mut self, snapshot: Option<StoredLogId>) -> Option<String> {
        let damage = match &self.loss {
            Some(_) => StorageError::replaced(&self.folder).to_string(),
            None => self.files.as_ref()?.loss_beyond(snapshot)?,
        };
        self.files = None;
        self.fatal.get_or_insert_with(|| io::Error::other(damage.clone()));
        Some(damage)
    }

    /// Adds a write for the next [`Self::flush`].
    pub fn add(&mut self, write: LogWrite) {
        self.unsynced.push(write);
    }

    /// Syncs and answers all writes. Returns false if they wait for room. The caller must then pause and call this
    /// again, before it does anything else with the log.
    pub fn flush(&mut self) -> bool {
        while self.fatal.is_none() && !self.unsynced.is_empty() {
            match self.may_write() {
                Ok(true) => self.try_to_write(),
                Ok(false) => return false,
                Err(error) if room::is_lacking(&error) => return false,
                Err(error) => self.fatal = Some(error),
            }
        }
        std::mem::take(&mut self.unsynced)
            .into_iter()
            .for_each(|write| write.answer.send(Err(self.refusal())));
        true
    }

    fn try_to_write(&mut self) {
        self.waited = None;
        match self.write() {
            Ok(()) => {}
            Err(error) if room::is_lacking(&error) => {
                self.files = None;
                self.waited = Some(0);
            }
            Err(error) => self.fatal = Some(error),
        }
    }

    fn write(&mut self) -> io::Result<()> {
        let Some(files) = &mut self.files else {
            return Err(self.refusal());
        };
        for write in &self.unsynced {
            files.change(write.committed, &write.change, &self.options)?;
        }
        files.flush(&self.options)?;
        self.synced_end = files.end();
        self.backoff = 0;
        self.unsynced.drain(..).for_each(|write| write.answer.send(Ok(())));
        match files.delete_purged() {
            // Some file systems need room to delete a file. The next write tries again.
            Err(error) if room::is_lacking(&error) => Ok(()),
            deleted => deleted,
        }
    }

    /// Returns whether it is time for a try. If the last one has lacked room, this takes it back first.
    fn may_write(&mut self) -> io::Result<bool> {
        let Some(waited) = self.waited else { return Ok(true) };
        self.waited = Some(waited.saturating_add(1));
        let disk = self.unsynced.first().map(|write| write.disk.clone());
        disk.iter().for_each(Disk::note_refusal);
        if self.files.is_none() && self.loss.is_none() {
            match self.reopen() {
                Ok(files) => self.files = Some(files),
                Err(error) if room::is_lacking(&error) => return Err(error),
                Err(error) => {
                    tracing::warn!(%error, "the log is lost and the disk is full: free space there, and do not stop this node");
                    self.loss = Some(error);
                }
            }
        }
        if self.loss.is_some() {
            let has_room = DiskSpace::of_folder(self.folder.parent().unwrap_or(&self.folder))
                .is_none_or(|space| space.has_margin(100));
            return match self.loss.take_if(|_| has_room) {
                Some(error) => Err(error),
                None => Ok(false),
            };
        }
        if disk.is_some_and(|disk| Reserve::Log.release(disk.folder())) {
            tracing::warn!("the disk is full, so the Raft log uses a piece of its reserve");
        } else if !self.is_worth_a_try(waited) {
            if waited == 0 {
                tracing::warn!(
                    "the disk is full: this voter acknowledges nothing and casts no vote until there is room"
                );
            }
            return Ok(false);
        }
        Ok(true)
    }

    fn reopen(&self) -> io::Result<LogFiles> {
        rewind::cut_at(&self.folder, self.synced_end)?;
        let (files, _) = LogFiles::open(&self.folder)?;
        if files.end() != self.synced_end {
            return Err(io::Error::other("it has lost records that were synced"));
        }
        Ok(files)
    }

    fn is_worth_a_try(&mut self, waited: u32) -> bool {
        let has_room = DiskSpace::of_folder(&self.folder).is_none_or(|space| space.has_margin(RESUME_AT));
        if has_room && waited > self.backoff {
            self.backoff = (self.backoff * 2 + 1).min(MOST_PAUSES);
            return true;
        }
        waited > MOST_PAUSES
    }

    /// The error for every call after a fatal one, with the folder in its message.
    fn refusal(&self) -> io::Error {
        let Some(first) = &self.fatal else {
            return io::ErrorKind::StorageFull.into();
        };
        let copy = io::Error::new(first.kind(), first.to_string());
        if first.kind() == io::ErrorKind::InvalidInput && first.raw_os_error().is_none() {
            let what = format!("a change by Raft does not fit its records ({copy})");
            return StorageError::Contradiction {
                path: self.folder.clone(),
                what,
            }
            .into();
        }
        StorageError::io("write the log in", &self.folder)(copy).into()
    }
}

impl std::fmt::Debug for OpenLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenLog")
            .field("folder", &self.folder)
            .finish_non_exhaustive()
    }
}
