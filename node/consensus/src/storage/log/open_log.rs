//! Keeps each write until it is synced, so that it can be repeated after a full disk.
//!
//! A failed write ends raft-log's flush thread. If the cause is a lack of room, this module closes the log, cuts off all
//! that was not acknowledged, and opens it again. It repeats the writes once it has released a piece of the reserve,
//! or once there is room. Raft notices only that they take long, as on a frozen disk.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pando_node_host::disk::{Disk, DiskSpace, Reserve, room};
use raft_log::Callback;

use super::files::{LogChange, LogFiles};
use super::{LogOptions, rewind};
use crate::storage::damage;
use crate::storage::error::StorageError;
use crate::storage::format::StoredLogId;
use crate::storage::wal::Flushed;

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
    pub answer: Flushed,
}

/// The files of the log, and the writes that are not synced yet. All methods block.
pub(super) struct OpenLog {
    /// This is `None` if the files could not be opened again.
    files: Option<LogFiles>,
    folder: PathBuf,
    options: LogOptions,
    unsynced: Arc<Mutex<Unsynced>>,
    /// Makes the storage thread call [`Self::recover`].
    wake: Arc<dyn Fn() + Send + Sync>,
    /// The position at which blocks are next allocated ahead.
    allocates_at: u64,
    /// For how many pauses the writes have been waiting for room, if they wait.
    waited: Option<u32>,
    /// The error after which no further write is tried.
    fatal: Option<io::Error>,
}

/// What the storage thread shares with raft-log's flush thread.
#[derive(Default)]
struct Unsynced {
    /// The oldest comes first.
    writes: VecDeque<LogWrite>,
    /// The position after the last write that was acknowledged.
    synced_end: u64,
    failure: Option<io::Error>,
    /// The least number of pauses before the next try.
    backoff: u32,
}

impl OpenLog {
    pub fn new(mut files: LogFiles, options: LogOptions, wake: Arc<dyn Fn() + Send + Sync>) -> io::Result<Self> {
        let unsynced = Arc::new(Mutex::new(Unsynced { synced_end: files.end()?, ..Unsynced::default() }));
        let folder = files.folder().to_owned();
        Ok(Self { files: Some(files), folder, options, unsynced, wake, allocates_at: 0, waited: None, fatal: None })
    }

    pub fn files(&self) -> io::Result<&LogFiles> {
        self.files.as_ref().ok_or_else(|| self.refusal())
    }

    /// Begins a write. Call [`Self::recover`] afterwards.
    pub fn write(&mut self, write: LogWrite) {
        if self.fatal.is_some() {
            return write.answer.send(Err(self.refusal()));
        }
        let (committed, change) = (write.committed, write.change.clone());
        lock(&self.unsynced).writes.push_back(write);
        // After a failure, the files may lack a part of an earlier change. Nothing may follow that part.
        if !self.has_failed()
            && let Err(error) = self.submit(committed, change)
        {
            lock(&self.unsynced).failure.get_or_insert(error);
        }
    }

    /// Whether a failed write awaits [`Self::recover`].
    fn has_failed(&self) -> bool {
        lock(&self.unsynced).failure.is_some()
    }

    /// Handles a failed write, if there is one. Returns false if the writes wait for room. The caller must then pause
    /// and call this again, before it does anything else with the log.
    pub fn recover(&mut self) -> bool {
        while self.waited.is_some() || self.has_failed() {
            match self.try_to_recover() {
                Ok(true) => {}
                Ok(false) => return false,
                Err(error) if room::is_lacking(&error) => return false,
                Err(error) => self.give_up(error),
            }
        }
        true
    }

    fn submit(&mut self, committed: Option<StoredLogId>, change: LogChange) -> io::Result<()> {
        let Some(files) = &mut self.files else { return Err(self.refusal()) };
        files.change(committed, change)?;
        let end = files.end()?;
        let (unsynced, wake) = (self.unsynced.clone(), self.wake.clone());
        files.flush(Flushed::new(move |result| match result {
            Some(Ok(())) => acknowledge(&unsynced, end),
            failed => {
                let error = failed.and_then(Result::err).unwrap_or_else(|| io::Error::other("the write was given up"));
                lock(&unsynced).failure.get_or_insert(error);
                wake();
            }
        }))?;
        if end >= self.allocates_at && pando_node_host::simulated::simulator().is_none() {
            self.allocates_at = end + rewind::ALLOCATED_AHEAD / 8;
            // This is only a precaution, and not every file system can do it.
            _ = rewind::allocate_ahead(&self.folder, end, self.options.file_bytes as u64);
        }
        Ok(())
    }

    /// Returns whether it has repeated the writes.
    fn try_to_recover(&mut self) -> io::Result<bool> {
        if self.waited.is_none() {
            self.close_if_full()?;
        }
        let waited = self.waited.map_or(0, |pauses| pauses.saturating_add(1));
        self.waited = Some(waited);
        let disk = lock(&self.unsynced).writes.front().map(|write| write.disk.clone());
        disk.iter().for_each(Disk::note_refusal);
        if self.files.is_none() {
            let synced_end = lock(&self.unsynced).synced_end;
            rewind::cut_at(&self.folder, synced_end)?;
            self.files = Some(LogFiles::open(&self.folder, &self.options)?.0);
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
        self.repeat();
        Ok(true)
    }

    /// Closes the files if the failed write has lacked room. Otherwise this returns its error.
    fn close_if_full(&mut self) -> io::Result<()> {
        // Once the flush thread has ended, later calls only report that it is gone. Its own error is the cause.
        let ended = self.files.as_ref().and_then(|files| files.settle().err());
        let reported = lock(&self.unsynced).failure.take();
        if let Some(error) = ended.or(reported).filter(|error| !room::is_lacking(error)) {
            return Err(error);
        }
        // This waits for the end of the flush thread, so none of its callbacks comes later.
        self.files = None;
        lock(&self.unsynced).failure = None;
        Ok(())
    }

    fn is_worth_a_try(&self, waited: u32) -> bool {
        let has_room = DiskSpace::of_folder(&self.folder).is_none_or(|space| space.has_margin(RESUME_AT));
        let mut unsynced = lock(&self.unsynced);
        if has_room && waited > unsynced.backoff {
            unsynced.backoff = (unsynced.backoff * 2 + 1).min(MOST_PAUSES);
            return true;
        }
        waited > MOST_PAUSES
    }

    fn repeat(&mut self) {
        self.waited = None;
        self.allocates_at = 0;
        let writes = std::mem::take(&mut lock(&self.unsynced).writes);
        writes.into_iter().for_each(|write| self.write(write));
    }

    fn give_up(&mut self, error: io::Error) {
        self.waited = None;
        self.fatal.get_or_insert(error);
        let writes = {
            let mut unsynced = lock(&self.unsynced);
            unsynced.failure = None;
            std::mem::take(&mut unsynced.writes)
        };
        writes.into_iter().for_each(|write| write.answer.send(Err(self.refusal())));
    }

    /// The error for every call after a fatal one, with the folder in its message.
    fn refusal(&self) -> io::Error {
        let Some(first) = &self.fatal else { return io::ErrorKind::StorageFull.into() };
        let copy = io::Error::new(first.kind(), first.to_string());
        if first.kind() == io::ErrorKind::InvalidInput && !damage::is_from_the_system(first) {
            let what = format!("a change by Raft does not fit its records ({copy})");
            return StorageError::Contradiction { path: self.folder.clone(), what }.into();
        }
        StorageError::io("write the log in", &self.folder)(copy).into()
    }
}

impl std::fmt::Debug for OpenLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenLog").field("folder", &self.folder).finish_non_exhaustive()
    }
}

/// Answers the oldest write, which ends at `end`. The flush thread syncs the writes in their order.
fn acknowledge(unsynced: &Mutex<Unsynced>, end: u64) {
    let mut unsynced = lock(unsynced);
    unsynced.synced_end = end;
    unsynced.backoff = 0;
    let oldest = unsynced.writes.pop_front();
    drop(unsynced);
    oldest.into_iter().for_each(|write| write.answer.send(Ok(())));
}

fn lock(unsynced: &Mutex<Unsynced>) -> MutexGuard<'_, Unsynced> {
    unsynced.lock().unwrap_or_else(PoisonError::into_inner)
}
