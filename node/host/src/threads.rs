//! Manages the threads of a node and their priorities.
//! Work that grows with the data never runs on a thread that keeps leases alive.
//!
//! | thread | nice | what it does |
//! | --- | --- | --- |
//! | main | as started | the UDP socket, Raft's heartbeats, votes and replication, and the answers to beats |
//! | `pando-lease` | as started | the runner: it sends beats, and passes renewals and orders to the guard |
//! | `pando-rules` | +1 | applies the log, so that a crowd of clients cannot make a voter fall behind |
//! | `pando-work` | +2 | clients, sessions, workers and the output of children |
//! | `pando-forward` | +2 | the connections of services; it starts with the first service |
//! | `pando-read` | +3 | large reports and metrics |
//! | `pando-storage` | as started | all reads, writes and syncs of the Raft log |
//! | `pando-disk` | +2 | other file operations: see [`DiskThreads`] |
//! | `pando-logs` | +2 | writes the output of children |
//! | `pando-stderr` | as started | writes the node's own log |
//! | `pando-lookup` | inherited | resolves one host name |
//! | `pando-snapshot` | +10 | writes snapshots |
//!
//! Threads lower their own priority, because a container may not raise one. The steps are small on purpose: a thread
//! that loses the processor while it holds a lock, the allocator's for example, must get it back soon. The guard is
//! started from `pando-lease`, so children keep the priority with which the node was started.
//!
//! Unit tests and simulations do not call [`start`]. Every function here then uses the caller's own runtime.

use std::any::Any;
use std::io;
use std::ops::{Deref, DerefMut};
use std::panic::resume_unwind;
use std::sync::OnceLock;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rustix::process::{getpid, getpriority_process, setpriority_process};
use rustix::thread::gettid;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

use crate::simulated::{self, Simulator, Work};

/// A kind of thread beside the main one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pool {
    /// The thread that holds this node's lease.
    Lease,
    /// The thread that applies the log.
    Rules,
    /// Threads for ordinary work, such as clients, sessions and workers.
    Work,
    /// Threads for reads that take long.
    Read,
}

/// Threads that only do file operations, so that a hanging disk takes no thread from anything else. Each kind has its
/// own threads: a small write must not wait behind large ones, and a frozen file system can still be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskThreads {
    /// For operations of a fixed size.
    Small,
    /// For writes and removals of any size.
    Bulk,
    /// For steps that write nothing.
    Read,
}

struct Pools {
    lease: Handle,
    rules: Handle,
    work: Runtime,
    read: Runtime,
    /// In the order of [`DiskThreads`]. Only their blocking threads are used.
    disk: [Runtime; 3],
}

static POOLS: OnceLock<Pools> = OnceLock::new();

/// Starts all pools for the life of the process, and returns the runtime for the main thread.
pub fn start() -> io::Result<Runtime> {
    pando_node_guard::sys::use_one_c_heap();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let work = runtime(
        Builder::new_multi_thread().worker_threads(cores.min(MOST_WORKERS)),
        "pando-work",
        WORK,
    )?;
    let read = runtime(Builder::new_multi_thread().worker_threads(1), "pando-read", READ)?;
    // The name and the priority apply only to the threads that this runtime starts for blocking calls.
    let urgent = || runtime(&mut Builder::new_current_thread(), "pando-work", WORK);
    let lease = on_own_thread(urgent()?, "pando-lease", 0)?;
    let rules = on_own_thread(Builder::new_current_thread().build()?, "pando-rules", RULES)?;
    let disk = |nice| threads(&mut Builder::new_current_thread(), "pando-disk", nice).build();
    _ = POOLS.set(Pools {
        lease,
        rules,
        work,
        read,
        disk: [disk(WORK)?, disk(WORK)?, disk(READ)?],
    });
    urgent()
}

#[expect(clippy::disallowed_methods, reason = "starts a thread of its own")]
fn on_own_thread(runtime: Runtime, name: &str, nice: i32) -> io::Result<Handle> {
    let handle = runtime.handle().clone();
    std::thread::Builder::new().name(name.into()).spawn(move || {
        lower_priority(nice);
        runtime.block_on(std::future::pending::<()>());
    })?;
    Ok(handle)
}

/// The runtime that forwards the connections of services. The first call starts its threads.
pub fn forwarding() -> Handle {
    static FORWARD: OnceLock<io::Result<Runtime>> = OnceLock::new();
    let started = FORWARD.get_or_init(|| {
        // The other half of the cores is for the servers and their clients.
        let threads = std::thread::available_parallelism()
            .map_or(1, usize::from)
            .div_ceil(2)
            .min(MOST_WORKERS);
        runtime(
            Builder::new_multi_thread().worker_threads(threads),
            "pando-forward",
            WORK,
        )
    });
    started
        .as_ref()
        .map_or_else(|_| Pool::Work.handle(), |runtime| runtime.handle().clone())
}

fn runtime(builder: &mut Builder, name: &str, nice: i32) -> io::Result<Runtime> {
    threads(builder, name, nice).enable_all().build()
}

fn threads<'b>(builder: &'b mut Builder, name: &str, nice: i32) -> &'b mut Builder {
    builder
        .thread_name(name)
        .on_thread_start(move || lower_priority(nice))
        .max_blocking_threads(MOST_BLOCKING)
}

impl Pool {
    /// The runtime of this pool.
    pub fn handle(self) -> Handle {
        match (POOLS.get(), self) {
            (None, _) => Handle::current(),
            (Some(pools), Self::Lease) => pools.lease.clone(),
            (Some(pools), Self::Rules) => pools.rules.clone(),
            (Some(pools), Self::Work) => pools.work.handle().clone(),
            (Some(pools), Self::Read) => pools.read.handle().clone(),
        }
    }

    /// Runs a future in this pool and waits for it. If the caller gives up, the future is dropped. A panic is passed
    /// on.
    pub async fn run<T: Send + 'static>(self, future: impl Future<Output = T> + Send + 'static) -> T {
        let future = future.map(boxed_result).boxed();
        unboxed(self.run_boxed(future).await)
    }

    async fn run_boxed(self, future: BoxFuture<'static, BoxedResult>) -> BoxedResult {
        if POOLS.get().is_none() {
            future.await
        } else {
            joined(self.handle().spawn(future)).await
        }
    }

    /// Does a step that takes long on a spare thread of this pool. It must not touch a disk. A panic is passed on.
    pub async fn blocking<T: Send + 'static>(self, step: impl FnOnce() -> T + Send + 'static) -> T {
        unboxed(self.blocking_boxed(boxed_step(step)).await)
    }

    #[expect(clippy::disallowed_methods, reason = "the way to these threads")]
    async fn blocking_boxed(self, step: BoxedStep) -> BoxedResult {
        if let Some(simulator) = simulated::simulator() {
            return in_place(simulator, Work::Read, step).await;
        }
        joined(self.handle().spawn_blocking(step)).await
    }
}

#[expect(clippy::disallowed_methods, reason = "the way to these threads")]
impl DiskThreads {
    /// Does a step on one of these threads. A step that has begun continues if the caller gives up. A panic is passed
    /// on.
    pub async fn run<T: Send + 'static>(self, step: impl FnOnce() -> T + Send + 'static) -> T {
        unboxed(self.run_boxed(boxed_step(step)).await)
    }

    async fn run_boxed(self, step: BoxedStep) -> BoxedResult {
        if let Some(simulator) = simulated::simulator() {
            return in_place(
                simulator,
                if self == Self::Read { Work::Read } else { Work::Write },
                step,
            )
            .await;
        }
        let runtime = POOLS
            .get()
            .map_or_else(Handle::current, |pools| pools.disk[self as usize].handle().clone());
        joined(runtime.spawn_blocking(step)).await
    }

    /// Starts a step without waiting for it. If the pools were not started, the step runs at once on the calling
    /// thread.
    pub fn detach(self, step: impl FnOnce() + Send + 'static) {
        match POOLS.get() {
            Some(pools) => drop(pools.disk[self as usize].spawn_blocking(boxed_step(step))),
            None => step(),
        }
    }
}

/// A value that is dropped on the disk threads. Closing the last descriptor of a removed file frees its blocks, and
/// that waits for the disk like a write.
#[derive(Debug)]
pub struct DropOnDiskThread<T: Send + 'static>(Option<T>);

impl<T: Send + 'static> DropOnDiskThread<T> {
    /// Wraps the value.
    pub fn new(value: T) -> Self {
        Self(Some(value))
    }

    /// Unwraps the value. Call this only on a thread that may wait for the disk.
    pub fn into_inner(mut self) -> T {
        self.0.take().expect("only the end of the wrapper takes the value")
    }
}

impl<T: Send + 'static> Deref for DropOnDiskThread<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("only the end of the wrapper takes the value")
    }
}

impl<T: Send + 'static> DerefMut for DropOnDiskThread<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("only the end of the wrapper takes the value")
    }
}

impl<T: Send + 'static> Drop for DropOnDiskThread<T> {
    fn drop(&mut self) {
        if let Some(value) = self.0.take() {
            DiskThreads::Bulk.detach(move || drop(value));
        }
    }
}

/// The compiler builds tokio's task code again for each type of task. With boxes, all callers share one type.
type BoxedStep = Box<dyn FnOnce() -> BoxedResult + Send>;
type BoxedResult = Box<dyn Any + Send>;

fn boxed_step<T: Send + 'static>(step: impl FnOnce() -> T + Send + 'static) -> BoxedStep {
    Box::new(move || boxed_result(step()))
}

fn boxed_result<T: Send + 'static>(result: T) -> BoxedResult {
    Box::new(result)
}

fn unboxed<T: 'static>(result: BoxedResult) -> T {
    *result.downcast().expect("the caller has boxed a result of this type")
}

/// Replaces another thread in a simulation. As on a real thread, the step runs even if the caller gives up.
async fn in_place(simulator: &dyn Simulator, work: Work, step: BoxedStep) -> BoxedResult {
    let wait = simulator.wait(work);
    let task = tokio::spawn(async move {
        wait.await;
        step()
    });
    task.await.expect("a simulation ends at the first panic")
}

async fn joined(task: JoinHandle<BoxedResult>) -> BoxedResult {
    match AbortOnDropHandle::new(task)
        .await
        .map_err(tokio::task::JoinError::try_into_panic)
    {
        Ok(done) => done,
        Err(Ok(panic)) => resume_unwind(panic),
        // Only a runtime that shuts down cancels the task, and it drops the caller next.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// Does a long step on this thread while another thread of the pool takes over its other tasks. That costs some
/// microseconds. The step must not touch a disk.
pub fn block_in_place<T>(step: impl FnOnce() -> T) -> T {
    let has_threads = Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if has_threads {
        tokio::task::block_in_place(step)
    } else {
        step()
    }
}

/// Lowers the priority of the calling thread to `by` nice levels below the main thread. A refusal by the system is
/// ignored.
pub fn lower_priority(by: i32) {
    if let Ok(main) = getpriority_process(Some(getpid())) {
        _ = setpriority_process(Some(gettid()), main + by);
    }
}

/// Runs a test on a runtime of its own, whose clock jumps ahead whenever all tasks wait.
pub fn on_paused_time<T>(test: impl Future<Output = T>) -> T {
    Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .expect("a runtime")
        .block_on(test)
}

/// The nice value of [`Pool::Rules`], relative to the main thread.
const RULES: i32 = 1;
/// The nice value of [`Pool::Work`], relative to the main thread.
pub const WORK: i32 = 2;
/// The nice value of [`Pool::Read`], relative to the main thread.
const READ: i32 = 3;
/// The nice value of the snapshot thread, relative to the main thread. The thread still gets a tenth of a busy core, so
/// the snapshot finishes and the log can be purged.
pub const SNAPSHOT: i32 = 10;
/// The rules run on one thread, so more workers would only take memory.
const MOST_WORKERS: usize = 16;
/// Spare threads of each pool. Each takes 2 MiB of address space. Further blocking steps wait.
const MOST_BLOCKING: usize = 8;

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_blocking_call_does_not_stall_the_other_tasks_of_a_runtime_with_one_thread() {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .build()
            .expect("a runtime");
        let (go_on, gone_on) = mpsc::channel();
        let step = runtime.spawn(async move {
            tokio::spawn(async move { go_on.send(()).expect("the step waits") });
            block_in_place(move || gone_on.recv_timeout(Duration::from_secs(10)))
        });
        assert_eq!(runtime.block_on(step).expect("no panic"), Ok(()));
    }
}
