//! The thread `pando-storage`, which owns the files of the log and works through a queue.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use pando_node_host::disk::{Disk, DiskOperation};
use pando_node_host::simulated::{self, Simulator, Work};
use raft_log::Callback;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::files::{LogChange, LogFiles};
use crate::storage::format::StoredLogId;
use crate::storage::wal::Flushed;

/// The handle of the thread. Dropping it waits until the queue is done and the files are closed.
#[derive(Debug)]
pub(super) struct StorageThread {
    /// The job queue of the storage thread. It is unbounded, but cannot grow far: the log store limits the bytes of
    /// queued appends, and every other job is small or has a caller that waits for it.
    jobs: UnboundedSender<StorageJob>,
    thread: Option<JoinHandle<()>>,
    files: Arc<Mutex<LogFiles>>,
    syncs: Arc<Mutex<Syncs>>,
}

enum StorageJob {
    Do(Box<dyn FnOnce(&mut LogFiles) + Send>),
    /// A new commit index and a change.
    Write(Option<StoredLogId>, LogChange, Flushed),
    Close,
}

/// Measures how long the syncs of the log take, so that a slow disk is noticed. The measurement starts again whenever a
/// sync finishes, so a queued sync is not charged for the time of those before it.
#[derive(Debug, Default)]
struct Syncs {
    unanswered: usize,
    current: Option<DiskOperation>,
}

impl StorageThread {
    #[expect(clippy::disallowed_methods, reason = "starts a thread of its own")]
    pub(super) fn start(files: LogFiles) -> io::Result<Self> {
        let (jobs, queue) = unbounded_channel();
        let files = Arc::new(Mutex::new(files));
        let shared = files.clone();
        let mut thread = None;
        match simulated::simulator() {
            Some(simulator) => drop(tokio::spawn(simulate(simulator, shared, queue))),
            None => {
                let builder = std::thread::Builder::new().name("pando-storage".into());
                thread = Some(builder.spawn(move || work(&shared, queue))?);
            }
        }
        Ok(Self { jobs, thread, files, syncs: Arc::default() })
    }

    /// Direct access to the files, for the start of a node. This blocks while the thread works on them.
    pub(super) fn files(&self) -> MutexGuard<'_, LogFiles> {
        lock(&self.files)
    }

    /// Queues a closure to run on the storage thread. The closure is dropped if that thread has panicked.
    pub(super) fn queue(&self, step: impl FnOnce(&mut LogFiles) + Send + 'static) {
        _ = self.jobs.send(StorageJob::Do(Box::new(step)));
    }

    /// Queues a closure for the storage thread, and returns a future for its result. The closure is queued even if the
    /// future is not polled yet.
    pub(super) fn ask<T: Send + 'static, F: FnOnce(&LogFiles) -> io::Result<T> + Send + 'static>(
        &self,
        step: F,
    ) -> impl Future<Output = io::Result<T>> + use<T, F> {
        let (reply, result) = oneshot::channel();
        self.queue(move |files| {
            // Skip the closure if nobody waits for its result any more. Raft abandons many reads while the disk hangs.
            if !reply.is_closed() {
                _ = reply.send(step(files));
            }
        });
        async { result.await.map_err(|_| ended())? }
    }

    /// Queues a new commit index and a change. `answer` is called once they are synced, or once the write has failed.
    pub(super) fn write(
        &self,
        committed: Option<StoredLogId>,
        change: LogChange,
        disk: &Disk,
        answer: impl FnOnce(io::Result<()>) + Send + 'static,
    ) {
        let syncs = self.syncs.clone();
        let disk = disk.clone();
        let jobs = self.jobs.clone();
        count(&syncs, &disk, true);
        let answer = Flushed::new(move |result| {
            count(&syncs, &disk, false);
            answer(result.unwrap_or_else(|| Err(ended())));
        });
        let flushed = Flushed::new(move |result| match result {
            Some(Ok(())) => answer.send(Ok(())),
            // The write has failed. Queue a job that looks up the cause and passes it to `answer`. This callback may
            // run on raft-log's flush thread, but the lookup must run on the thread that owns the log files.
            failed => {
                let explain = move |files: &mut LogFiles| answer.send(Err(files.failure(failed.and_then(Result::err))));
                _ = jobs.send(StorageJob::Do(Box::new(explain)));
            }
        });
        _ = self.jobs.send(StorageJob::Write(committed, change, flushed));
    }
}

impl Drop for StorageThread {
    fn drop(&mut self) {
        _ = self.jobs.send(StorageJob::Close);
        _ = self.thread.take().map(JoinHandle::join);
    }
}

/// The error for a call that the thread did not answer.
pub(super) fn ended() -> io::Error {
    io::Error::other("the thread that writes the log has ended, which is a bug: start the node again")
}

fn lock(files: &Mutex<LogFiles>) -> MutexGuard<'_, LogFiles> {
    files.lock().unwrap_or_else(PoisonError::into_inner)
}

fn work(files: &Mutex<LogFiles>, mut queue: UnboundedReceiver<StorageJob>) {
    loop {
        match queue.blocking_recv() {
            Some(StorageJob::Do(step)) => step(&mut lock(files)),
            Some(StorageJob::Write(committed, change, flushed)) => lock(files).write(committed, change, flushed),
            Some(StorageJob::Close) | None => return,
        }
    }
}

/// Does the work of the storage thread in a simulation. A change reaches the files only when its simulated sync ends,
/// so a simulated crash loses all unsynced changes.
async fn simulate(simulator: &dyn Simulator, files: Arc<Mutex<LogFiles>>, mut queue: UnboundedReceiver<StorageJob>) {
    let mut jobs = Vec::new();
    while queue.recv_many(&mut jobs, usize::MAX).await > 0 {
        let writes = jobs.iter().any(|job| matches!(job, StorageJob::Write(..)));
        simulator.wait(if writes { Work::Write } else { Work::Read }).await;
        for job in jobs.drain(..) {
            match job {
                StorageJob::Do(step) => step(&mut lock(&files)),
                StorageJob::Write(committed, change, flushed) => {
                    // Wait for the sync here, and then call `flushed` from this task. raft-log would call it from its
                    // own thread, which does not follow the simulated time.
                    let (reply, result) = std::sync::mpsc::channel();
                    lock(&files).write(committed, change, Flushed::new(move |result| _ = reply.send(result)));
                    if let Ok(Some(result)) = result.recv() {
                        flushed.send(result);
                    }
                }
                StorageJob::Close => return,
            }
        }
    }
}

fn count(syncs: &Mutex<Syncs>, disk: &Disk, is_new: bool) {
    let mut syncs = syncs.lock().unwrap_or_else(PoisonError::into_inner);
    if is_new {
        syncs.unanswered += 1;
        syncs.current.get_or_insert_with(|| disk.sync_operation());
    } else {
        syncs.unanswered -= 1;
        syncs.current = (syncs.unanswered > 0).then(|| disk.sync_operation());
    }
}
