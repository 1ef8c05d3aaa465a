//! The Raft log on disk: [`LogStore`], openraft's `RaftLogStorage` on raft-log.
//!
//! ```text
//!   Raft ── append ──► tail in memory ──► queue ──► pando-storage: raft-log ──► its flush thread: write, sync ──► answer
//!   replication, apply ◄── the tail, or the same queue for older entries
//! ```
//!
//! Raft runs on the thread that answers beats, so no call of it blocks on the disk. A change takes effect in memory at once,
//! and the storage thread writes all changes in their order. Raft waits only for the sync of a vote, and for room if
//! [`LogOptions::flush_queue_bytes`] are not synced yet.
//!
//! **The rule on damage.** An entry is acknowledged only after an fsync that covers it. When the log is opened:
//!
//! 1. Where the last file ends inside a record, or in zeros only, that end is cut: this is what a crash in the middle of a
//!    write leaves, or a disk that is full, before any fsync covered it. What is left is synced before the log counts as open: a
//!    process that was killed may have written whole records without.
//! 2. Anything else that is not as it was written refuses to open and names file and byte: a flipped bit anywhere, in a
//!    length, a type or a checksum too; a hole; a missing file before the last; entries that do not follow each other.
//!    Nothing is changed.
//!    A torn write whose blocks came to the disk out of order (garbage, then the end) is refused as well: it cannot be told
//!    from damage, and losing what was acknowledged is worse than a node that must rejoin.
//! 3. What no log can tell: a disk that lost a synced end of the log as a whole (the end of the last file, or that file)
//!    looks like case 1. No entry before an intact later record is ever lost; those after it are, on this node. A voter whose
//!    disk lies must be wiped, so that it comes back under a new id. Where it is not, the leader sends it again what it lost:
//!    see `allow_log_reversion` in [`crate::raft::config`].
//!
//! A write that fails is never tried again: the log takes no more, and says why each time, until the process has ended.

mod files;
mod tail;
mod thread;

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::Stream;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use pando_node_host::disk::Disk;
use pando_node_host::threads::DropAside;
use pando_protocol::codec::CodecError;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

use self::files::{LogChange, LogFiles, LogPositions};
use self::tail::Tail;
use self::thread::StorageThread;
pub use super::damage::Cut;
use super::error::StorageError;
use super::format::{StoredLogId, StoredVote, encode_payload};
use super::wal::RecordedPayload;
use crate::instruments::{Durations, Instruments};
use crate::types::{Entry, LogId, Types, Vote};

/// Most bytes of entries that one read for replication returns, unless the first entry alone is larger.
pub const READ_LIMIT: usize = 1 << 20;
/// Bytes of synced entries that stay in the tail, so that replication and apply need no other thread.
const RECENT_BYTES: usize = 4 << 20;

/// How the log is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogOptions {
    /// Bytes of entries kept in memory, beside those of the newest file. Default 16 MiB.
    pub cache_bytes: usize,
    /// Bytes after which a new file is begun; purging frees whole files. Default 16 MiB.
    pub file_bytes: usize,
    /// How long the flush thread waits for more to write before it syncs. Default 0: the one proposer has one entry under way at a
    /// time, so nothing more comes, and a lone writer would wait for nothing, on leader and follower.
    pub flush_window: Duration,
    /// Bytes that may wait for their sync. Beyond that, appends wait, and Raft with them.
    /// Default 64 MiB.
    pub flush_queue_bytes: usize,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { cache_bytes: 16 << 20, file_bytes: 16 << 20, flush_window: Duration::ZERO, flush_queue_bytes: 64 << 20 }
    }
}

impl LogOptions {
    /// Options for a log that is to have about so many bytes: a quarter of it a file, so that purging gives back in steps. Never
    /// above the defaults.
    pub fn for_size(bytes: u64) -> Self {
        let most = Self::default();
        let within = |bytes: u64, most: usize| usize::try_from(bytes).unwrap_or(most).min(most);
        Self { cache_bytes: within(bytes, most.cache_bytes), file_bytes: within(bytes / 4, most.file_bytes), ..most }
    }

    /// Keeps at most a sixteenth of a small memory limit for the log: its cache and its newest file.
    #[must_use]
    pub fn within_memory(self, limit: u64) -> Self {
        let most = usize::try_from(limit / 32).unwrap_or(usize::MAX).max(1 << 20);
        Self { cache_bytes: self.cache_bytes.min(most), file_bytes: self.file_bytes.min(most), ..self }
    }
}

/// The Raft log. A handle: clones are the same log. The folder stays locked until the last one is gone.
#[derive(Debug, Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
    took: Durations,
    disk: Disk,
}

#[derive(Debug)]
struct Shared {
    folder: Arc<Path>,
    cuts: Vec<Cut>,
    /// Nobody holds this lock while waiting for the disk.
    state: Mutex<StateInMemory>,
    /// One permit for each byte that may still be appended before the next sync ends.
    room: Arc<Semaphore>,
    most_unsynced: usize,
    thread: DropAside<StorageThread>,
}

/// The log as it will be once the storage thread has written all changes.
#[derive(Debug)]
struct StateInMemory {
    positions: LogPositions,
    /// The commit index, if it has moved since the last change. The next change takes it along.
    unwritten_commit: Option<StoredLogId>,
    tail: Tail,
    /// The first and last index of committed entries that a leader was found to lack.
    lost: Option<(u64, u64)>,
}

/// How large the log is, file by file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogExtent {
    /// The index up to which entries are gone, inclusive.
    pub purged: Option<u64>,
    /// The index of the last entry; equals `purged` where there is none.
    pub last: Option<u64>,
    /// The files, the oldest first; never empty for an open log.
    pub files: Vec<FileExtent>,
}

/// One file of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileExtent {
    /// The index of the last entry in the log where this file ends.
    pub last: Option<u64>,
    /// Its size in bytes.
    pub bytes: u64,
}

impl LogStore {
    /// Opens the log in `folder`, which is made if it is missing, and cuts a torn end. Blocks on the disk.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] and [`StorageError::Contradiction`] as in the rule above; [`StorageError::InUse`] if another
    /// process, or another handle of this one, has it open; [`StorageError::NewerFormat`].
    pub fn open(folder: &Path, options: &LogOptions) -> Result<Self, StorageError> {
        let (files, cuts) = LogFiles::open(folder, options)?;
        let state =
            StateInMemory { positions: files.positions(), unwritten_commit: None, tail: Tail::default(), lost: None };
        let thread = StorageThread::start(files).map_err(StorageError::io("start a thread for the log in", folder))?;
        let shared = Shared {
            folder: folder.into(),
            cuts,
            state: Mutex::new(state),
            room: Arc::new(Semaphore::new(options.flush_queue_bytes)),
            most_unsynced: options.flush_queue_bytes,
            thread: DropAside::new(thread),
        };
        Ok(Self { shared: Arc::new(shared), took: Instruments::default().sync, disk: Disk::new(folder) })
    }

    /// The same log, which notes how long each append takes to be on disk.
    #[must_use]
    pub fn noting(self, took: Durations) -> Self {
        Self { took, ..self }
    }

    /// The same log, whose syncs count for the measurements of the node's disk.
    #[must_use]
    pub fn on(self, disk: Disk) -> Self {
        Self { disk, ..self }
    }

    /// What was cut off its end when it was opened, file by file. It is empty if the log ended with a whole record.
    pub fn cuts(&self) -> &[Cut] {
        &self.shared.cuts
    }

    /// Whether nothing was ever written: no vote and no entry.
    pub fn is_pristine(&self) -> bool {
        let LogPositions { vote, last, .. } = self.state().positions;
        vote.is_none() && last.is_none()
    }

    /// Refuses a log whose first entries are gone while no snapshot covers them. Also refuses an empty log beside a snapshot,
    /// because a vote was lost with it, and a vote must not be given twice.
    ///
    /// # Errors
    /// [`StorageError::Contradiction`] if entries after `snapshot` are missing, or everything is.
    pub fn ensure_follows(&self, snapshot: Option<u64>) -> Result<(), StorageError> {
        let purged = self.state().positions.purged.map(|id| id.index);
        let what = if snapshot.is_some() && self.is_pristine() {
            "it is empty, but there is a snapshot: the log that belongs to it is gone".into()
        } else if purged > snapshot {
            let covered =
                snapshot.map_or_else(|| "there is no snapshot".into(), |at| format!("the snapshot ends at {at}"));
            format!("its first entry is {}, but {covered}: the newer snapshot is missing", next_index(purged))
        } else {
            return Ok(());
        };
        Err(StorageError::Contradiction { path: self.shared.folder.to_path_buf(), what })
    }

    /// Refuses a log that raises the rules beyond `known` after the entry `after`. This build would apply the later entries by
    /// other rules than the voters that wrote them, and Raft would notice only after it has voted. Blocks on the disk.
    ///
    /// # Errors
    /// [`StorageError::NewerRules`]; [`StorageError::Contradiction`] if an earlier entry cannot be understood.
    pub fn ensure_known_rules(&self, after: Option<u64>, known: u32) -> Result<(), StorageError> {
        self.shared.thread.files().ensure_known_rules(after, known)
    }

    /// Refuses a leader that names an entry of a later term in the place of a committed one. Openraft assumes that this cannot
    /// happen, and would continue on top of a different history.
    ///
    /// # Errors
    /// [`StorageError::LostByCluster`]. From then on [`Self::extent`] fails too, which ends the node.
    pub fn ensure_agrees(&self, leader: &Vote, named: impl IntoIterator<Item = LogId>) -> Result<(), StorageError> {
        let (leader, mut state) = (StoredVote::from(leader), self.state());
        let LogPositions { vote: Some(vote), committed: Some(committed), .. } = state.positions else { return Ok(()) };
        // A former leader may have such entries, and Raft refuses it anyway.
        if (leader.term, leader.node) >= (vote.term, vote.node)
            && let Some(other) =
                named.into_iter().find(|id| id.index <= committed.index && StoredLogId::from(id) > committed)
        {
            state.lost.get_or_insert((other.index, committed.index));
        }
        self.ensure_nothing_lost(&state)
    }

    fn ensure_nothing_lost(&self, state: &StateInMemory) -> Result<(), StorageError> {
        let Some((first, last)) = state.lost else { return Ok(()) };
        Err(StorageError::LostByCluster { path: self.shared.folder.to_path_buf(), first, last })
    }

    /// How large the log is, once the storage thread has taken all earlier changes.
    ///
    /// # Errors
    /// The storage thread has panicked, or [`Self::ensure_agrees`] has failed.
    pub async fn extent(&self) -> Result<LogExtent, StorageError> {
        self.ensure_nothing_lost(&self.state())?;
        self.shared.thread.ask(|files| Ok(files.extent())).await.map_err(|error| self.unreadable(error))
    }

    /// Waits until all changes and the commit index are on disk.
    ///
    /// # Errors
    /// The disk has refused a write.
    pub async fn sync(&self) -> io::Result<()> {
        let (answer, synced) = oneshot::channel();
        self.write(&mut self.state(), LogChange::None, |result| _ = answer.send(result));
        synced.await.map_err(io::Error::other)?
    }

    fn state(&self) -> MutexGuard<'_, StateInMemory> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn unreadable(&self, error: io::Error) -> StorageError {
        StorageError::io("read the log in", self.shared.folder.as_ref())(error)
    }

    /// Queues a change. The caller holds the lock, so the disk gets all changes in the order in which the memory did.
    fn write(
        &self,
        state: &mut StateInMemory,
        change: LogChange,
        answer: impl FnOnce(io::Result<()>) + Send + 'static,
    ) {
        self.shared.thread.write(state.unwritten_commit.take(), change, &self.disk, answer);
    }

    /// The entries that the log has from `from` up to but not including `to`. The entry that reaches `limit` bytes is the last.
    async fn read(&self, from: u64, to: u64, limit: usize) -> io::Result<Vec<Entry>> {
        let older = {
            let state = self.state();
            if from >= to || !state.holds_beyond(from) {
                return Ok(Vec::new());
            }
            if let Some(entries) = state.tail.read(from, to, limit) {
                return Ok(entries);
            }
            self.shared.thread.ask(move |files| files.read(from, to, limit))
        };
        older.await
    }

    /// Works like [`Self::read`] within [`READ_LIMIT`], but returns nothing if the entry `from` is purged.
    async fn read_from(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let entries = self.read(from, to, READ_LIMIT).await?;
        Ok(if entries.first().is_some_and(|first| first.log_id.index == from) { entries } else { Vec::new() })
    }
}

impl StateInMemory {
    /// Whether the log has entries at or after `index`.
    fn holds_beyond(&self, index: u64) -> bool {
        self.positions.last.is_some_and(|last| last.index >= index)
    }
}

fn next_index(after: Option<u64>) -> u64 {
    after.map_or(0, |index| index + 1)
}

/// What is said of an entry that this build cannot read.
pub fn not_understood(index: u64, error: &CodecError) -> String {
    format!("log entry {index} cannot be understood: {error}; start the version of pando-node that ran here last")
}

fn half_open(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<Types> for LogStore {
    // Reads as the entries are applied: the whole range may be all of the log.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = half_open(&range);
        let start = (self.clone(), from, VecDeque::new());
        futures_util::stream::try_unfold(start, move |(store, next, mut ready)| async move {
            if ready.is_empty() {
                if next >= to || !store.state().holds_beyond(next) {
                    return Ok(None);
                }
                ready.extend(store.read_from(next, to).await?);
            }
            match ready.pop_front() {
                Some(entry) => Ok(Some((entry, (store, next + 1, ready)))),
                None => Err(io::Error::new(io::ErrorKind::InvalidData, format!("log entry {next} is missing"))),
            }
        })
    }

    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = half_open(&range);
        self.read(from, to, usize::MAX).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.state().positions.vote.map(Vote::from))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read_from(start, end).await
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let LogPositions { purged, last, .. } = self.state().positions;
        Ok(LogState { last_purged_log_id: purged.map(LogId::from), last_log_id: last.map(LogId::from) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (vote, (answer, synced)) = (StoredVote::from(vote), oneshot::channel());
        {
            let mut state = self.state();
            state.positions.vote = Some(vote);
            self.write(&mut state, LogChange::Vote(vote), |result| _ = answer.send(result));
        }
        synced.await.map_err(io::Error::other)?
    }

    // The commit index only spares a restarted node the wait for a leader, so it gets no sync of its own.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let committed = committed.as_ref().map(StoredLogId::from);
        let mut state = self.state();
        // After a snapshot was installed, the commit index may lie beyond the log until that is purged.
        if committed <= state.positions.last && committed > state.positions.committed {
            (state.positions.committed, state.unwritten_commit) = (committed, committed);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.state().positions.committed.map(LogId::from))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (took, began) = (self.took.clone(), Instant::now());
        let entries: Vec<Entry> = entries.into_iter().collect();
        let records = entries.iter().map(record).collect::<io::Result<Vec<_>>>()?;
        let Shared { room, most_unsynced, .. } = &*self.shared;
        let bytes = u32::try_from(entries.iter().map(tail::weight).sum::<usize>().min(*most_unsynced));
        let taken = room.clone().acquire_many_owned(bytes.unwrap_or(u32::MAX)).await.map_err(io::Error::other)?;
        let mut state = self.state();
        state.positions.last = records.last().map(|(id, _)| *id).or(state.positions.last);
        // Unsynced entries stay in the tail. A leader whose disk hangs can thus still replicate and apply them.
        state.tail.extend(entries, most_unsynced - room.available_permits() + RECENT_BYTES);
        self.write(&mut state, LogChange::Append(records), move |result| {
            drop(taken);
            took.note(began.elapsed());
            callback.io_completed(result);
        });
        Ok(())
    }

    // If the disk refuses this or a purge, the next append or vote reports that.
    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let last = last.as_ref().map(StoredLogId::from);
        let first_gone = next_index(last.map(|id| id.index));
        let mut state = self.state();
        if !state.holds_beyond(first_gone) {
            return Ok(());
        }
        if let Some(committed) = state.positions.committed.filter(|committed| committed.index >= first_gone) {
            let path = self.shared.folder.to_path_buf();
            return Err(StorageError::LostByCluster { path, first: first_gone, last: committed.index }.into());
        }
        state.positions.last = last;
        state.tail.truncate(first_gone);
        self.write(&mut state, LogChange::Truncate(first_gone), drop);
        Ok(())
    }

    async fn purge(&mut self, through: LogId) -> io::Result<()> {
        let through = StoredLogId::from(&through);
        let mut state = self.state();
        if state.positions.purged.is_none_or(|purged| purged.index < through.index) {
            (state.positions.purged, state.positions.last) = (Some(through), state.positions.last.max(Some(through)));
            state.tail.purge(through.index);
            self.write(&mut state, LogChange::Purge(through), drop);
        }
        Ok(())
    }
}

fn record(entry: &Entry) -> io::Result<(StoredLogId, RecordedPayload)> {
    let payload = encode_payload(&entry.payload)
        .map_err(|e| io::Error::new(io::ErrorKind::InvalidInput, format!("log entry {}: {e}", entry.log_id.index)))?;
    Ok((StoredLogId::from(&entry.log_id), RecordedPayload(payload)))
}

#[cfg(test)]
mod tests;
