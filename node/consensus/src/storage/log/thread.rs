//! The thread `pando-storage`, which owns the files of the log and works through a queue.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use pando_node_host::disk::{Disk, DiskOperation, room};
use pando_node_host::simulated::{self, Simulator, Work};
use raft_log::Callback;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::LogOptions;
use super::files::{LogChange, LogFiles};
use super::open_log::{LogWrite, OpenLog};
use crate::storage::format::StoredLogId;
use crate::storage::wal::Flushed;

/// The handle of the thread. Dropping it waits until the queue is done and the files are closed.
#[derive(Debug)]
pub(super) struct StorageThread {
    /// The job queue of the storage thread. It is unbounded, but cannot grow far: the log store limits the bytes of
    /// queued appends, and every other job is small or has a caller that waits for it.
    jobs: UnboundedSender<StorageJob>,
    thread: Option<JoinHandle<()>>,
    log: Arc<Mutex<OpenLog>>,
    /// Ends a wait for room, which the queue cannot do.
    is_closing: Arc<AtomicBool>,
    syncs: Arc<Mutex<Syncs>>,
}

enum StorageJob {
    Do(Box<dyn FnOnce(&OpenLog) + Send>),
    Write(LogWrite),
    /// A write has failed.
    Recover,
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
    pub(super) fn start(files: LogFiles, options: LogOptions) -> io::Result<Self> {
        let (jobs, queue) = unbounded_channel::<StorageJob>();
        let is_simulated = simulated::simulator().is_some();
        // A simulation waits for each write, and no other thread may wake its tasks.
        let waker = (!is_simulated).then(|| jobs.clone());
        let wake = Arc::new(move || waker.iter().for_each(|jobs| _ = jobs.send(StorageJob::Recover)));
        let log = Arc::new(Mutex::new(OpenLog::new(files, options, wake)?));
        let is_closing = Arc::new(AtomicBool::new(false));
        let (shared, closing) = (log.clone(), is_closing.clone());
        let mut thread = None;
        match simulated::simulator() {
            Some(simulator) => drop(tokio::spawn(simulate(simulator, shared, queue))),
            None => {
                let builder = std::thread::Builder::new().name("pando-storage".into());
                thread = Some(builder.spawn(move || work(&shared, &closing, queue))?);
            }
        }
        Ok(Self { jobs, thread, log, is_closing, syncs: Arc::default() })
    }

    /// Direct access to the files, for the start of a node. This blocks while the thread works on them.
    pub(super) fn log(&self) -> MutexGuard<'_, OpenLog> {
        lock(&self.log)
    }

    /// Queues a closure to run on the storage thread. The closure is dropped if that thread has panicked.
    pub(super) fn queue(&self, step: impl FnOnce(&OpenLog) + Send + 'static) {
        _ = self.jobs.send(StorageJob::Do(Box::new(step)));
    }

    /// Queues a closure for the storage thread, and returns a future for its result. The closure is queued even if the
    /// future is not polled yet.
    pub(super) fn ask<T: Send + 'static, F: FnOnce(&LogFiles) -> io::Result<T> + Send + 'static>(
        &self,
        step: F,
    ) -> impl Future<Output = io::Result<T>> + use<T, F> {
        let (reply, result) = oneshot::channel();
        self.queue(move |log| {
            // Skip the closure if nobody waits for its result any more. Raft abandons many reads while the disk hangs.
            if !reply.is_closed() {
                _ = reply.send(log.files().and_then(step));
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
        let timed = disk.clone();
        count(&syncs, disk, true);
        let answer = Flushed::new(move |result| {
            count(&syncs, &timed, false);
            answer(result.unwrap_or_else(|| Err(ended())));
        });
        _ = self.jobs.send(StorageJob::Write(LogWrite { committed, change, disk: disk.clone(), answer }));
    }
}

impl Drop for StorageThread {
    fn drop(&mut self) {
        self.is_closing.store(true, Ordering::Relaxed);
        _ = self.jobs.send(StorageJob::Close);
        _ = self.thread.take().map(JoinHandle::join);
    }
}

/// The error for a call that the thread did not answer.
pub(super) fn ended() -> io::Error {
    io::Error::other("the thread that writes the log has ended, which is a bug: start the node again")
}

fn lock(log: &Mutex<OpenLog>) -> MutexGuard<'_, OpenLog> {
    log.lock().unwrap_or_else(PoisonError::into_inner)
}

#[expect(clippy::disallowed_methods, reason = "on the storage thread")]
fn work(log: &Mutex<OpenLog>, is_closing: &AtomicBool, mut queue: UnboundedReceiver<StorageJob>) {
    loop {
        match queue.blocking_recv() {
            Some(StorageJob::Do(step)) => step(&lock(log)),
            Some(StorageJob::Write(write)) => lock(log).write(write),
            Some(StorageJob::Recover) => {}
            Some(StorageJob::Close) | None => return,
        }
        while !lock(log).recover() {
            if is_closing.load(Ordering::Relaxed) {
                return;
            }
            std::thread::sleep(room::RETRY_EVERY);
        }
    }
}

/// Does the work of the storage thread in a simulation. A change reaches the files only when its simulated sync ends,
/// so a simulated crash loses all unsynced changes.
async fn simulate(simulator: &dyn Simulator, log: Arc<Mutex<OpenLog>>, mut queue: UnboundedReceiver<StorageJob>) {
    let mut jobs = Vec::new();
    while queue.recv_many(&mut jobs, usize::MAX).await > 0 {
        let writes = jobs.iter().any(|job| matches!(job, StorageJob::Write(..)));
        simulator.wait(if writes { Work::Write } else { Work::Read }).await;
        for job in jobs.drain(..) {
            match job {
                StorageJob::Do(step) => step(&lock(&log)),
                StorageJob::Write(write) => simulate_write(&log, write).await,
                StorageJob::Recover => {}
                StorageJob::Close => return,
            }
        }
    }
}

/// Waits for the sync, and then answers from this task. raft-log would answer from its own thread, which does not
/// follow the simulated time.
async fn simulate_write(log: &Mutex<OpenLog>, mut write: LogWrite) {
    let (reply, result) = std::sync::mpsc::channel();
    let answer = std::mem::replace(&mut write.answer, Flushed::new(move |result| _ = reply.send(result)));
    lock(log).write(write);
    loop {
        _ = lock(log).files().and_then(LogFiles::settle);
        if let Ok(Some(result)) = result.try_recv() {
            return answer.send(result);
        }
        if !lock(log).recover() {
            tokio::time::sleep(room::RETRY_EVERY).await;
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
