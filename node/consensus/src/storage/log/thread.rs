//! Runs the thread `pando-storage`, which owns the files of the log and works through a queue.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use pando_node_host::disk::{Disk, DiskOperation, room};
use pando_node_host::simulated::{self, Simulator, Work};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::LogOptions;
use super::files::{LogChange, LogFiles};
use super::open_log::{Answer, LogWrite, OpenLog, ended};
use crate::storage::format::StoredLogId;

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
    Do(Box<dyn FnOnce(&mut OpenLog) + Send>),
    Write(LogWrite),
    Close,
}

/// Measures how long the syncs of the log take, so that a slow disk is noticed. The measurement starts again whenever a
/// sync finishes, so a queued sync is not charged for the time of those before it.
#[derive(Debug, Default)]
struct Syncs {
    unanswered: usize,
    current: Option<(Disk, DiskOperation)>,
}

impl Syncs {
    fn note_queued(&mut self, disk: &Disk) {
        self.unanswered += 1;
        self.current
            .get_or_insert_with(|| (disk.clone(), disk.sync_operation()));
    }

    /// Notes the end of a sync that has covered this many writes.
    fn note_synced(&mut self, writes: usize) {
        self.unanswered -= writes;
        if writes > 0
            && let Some((disk, _)) = self.current.take()
            && self.unanswered > 0
        {
            let next = disk.sync_operation();
            self.current = Some((disk, next));
        }
    }
}

impl StorageThread {
    #[expect(clippy::disallowed_methods, reason = "starts a thread of its own")]
    pub(super) fn start(files: LogFiles, options: LogOptions) -> io::Result<Self> {
        let (jobs, queue) = unbounded_channel::<StorageJob>();
        let log = Arc::new(Mutex::new(OpenLog::new(files, options)));
        let syncs = Arc::<Mutex<Syncs>>::default();
        let is_closing = Arc::new(AtomicBool::new(false));
        let shared = log.clone();
        let timed = syncs.clone();
        let closing = is_closing.clone();
        let mut thread = None;
        match simulated::simulator() {
            Some(simulator) => drop(tokio::spawn(simulate(simulator, shared, timed, queue))),
            None => {
                let builder = std::thread::Builder::new().name("pando-storage".into());
                thread = Some(builder.spawn(move || work(&shared, &timed, &closing, queue))?);
            }
        }
        Ok(Self {
            jobs,
            thread,
            log,
            is_closing,
            syncs,
        })
    }

    /// Direct access to the files, for the start and the end of a node. This blocks while the thread works on them.
    pub(super) fn log(&self) -> MutexGuard<'_, OpenLog> {
        lock(&self.log)
    }

    /// Queues a closure to run on the storage thread. The closure is dropped if that thread has panicked.
    pub(super) fn queue(&self, step: impl FnOnce(&mut OpenLog) + Send + 'static) {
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
        lock(&self.syncs).note_queued(disk);
        let answer = Answer::new(answer);
        _ = self.jobs.send(StorageJob::Write(LogWrite {
            committed,
            change,
            disk: disk.clone(),
            answer,
        }));
    }
}

impl Drop for StorageThread {
    fn drop(&mut self) {
        self.is_closing.store(true, Ordering::Relaxed);
        _ = self.jobs.send(StorageJob::Close);
        _ = self.thread.take().map(JoinHandle::join);
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Does the jobs up to the next write, and passes that write and those right after it to the log, so that they share a
/// sync. Returns the number of writes, or `None` if the log is to be closed.
fn begin_writes(log: &mut OpenLog, jobs: &mut VecDeque<StorageJob>) -> Option<usize> {
    let mut writes = 0;
    while let Some(job) = jobs.pop_front_if(|job| writes == 0 || matches!(job, StorageJob::Write(_))) {
        match job {
            StorageJob::Do(step) => step(log),
            StorageJob::Write(write) => {
                log.add(write);
                writes += 1;
            }
            StorageJob::Close => return None,
        }
    }
    Some(writes)
}

#[expect(clippy::disallowed_methods, reason = "on the storage thread")]
fn work(log: &Mutex<OpenLog>, syncs: &Mutex<Syncs>, is_closing: &AtomicBool, mut queue: UnboundedReceiver<StorageJob>) {
    let mut jobs = VecDeque::new();
    loop {
        if jobs.is_empty() {
            jobs.push_back(queue.blocking_recv().unwrap_or(StorageJob::Close));
        }
        jobs.extend(std::iter::from_fn(|| queue.try_recv().ok()));
        let Some(writes) = begin_writes(&mut lock(log), &mut jobs) else {
            return;
        };
        while !lock(log).flush() {
            if is_closing.load(Ordering::Relaxed) {
                return;
            }
            std::thread::sleep(room::RETRY_EVERY);
        }
        lock(syncs).note_synced(writes);
    }
}

/// Does the work of the storage thread in a simulation. A change reaches the files only when its simulated sync ends,
/// so a simulated crash loses all unsynced changes.
async fn simulate(
    simulator: &dyn Simulator,
    log: Arc<Mutex<OpenLog>>,
    syncs: Arc<Mutex<Syncs>>,
    mut queue: UnboundedReceiver<StorageJob>,
) {
    let mut received = Vec::new();
    while queue.recv_many(&mut received, usize::MAX).await > 0 {
        let mut jobs = VecDeque::from(std::mem::take(&mut received));
        let has_writes = jobs.iter().any(|job| matches!(job, StorageJob::Write(..)));
        simulator.wait(if has_writes { Work::Write } else { Work::Read }).await;
        while !jobs.is_empty() {
            let Some(writes) = begin_writes(&mut lock(&log), &mut jobs) else {
                return;
            };
            while !lock(&log).flush() {
                tokio::time::sleep(room::RETRY_EVERY).await;
            }
            lock(&syncs).note_synced(writes);
        }
    }
}
