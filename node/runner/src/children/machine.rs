//! Gives the runner access to the lease clock, to signals and to a guard process. A simulation replaces them.

use std::collections::HashSet;
use std::fmt::Debug;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use futures_util::future::BoxFuture;
use pando_node_guard::procfs::Stat;
use pando_node_guard::sentinel::Sentinel;
use pando_node_guard::{BootTime, GuardLock, OwnChild, SparedProcesses, kill_descendants, sweep};
use pando_node_host::handover::{DescriptorNumber, InheritedDescriptors, KeptDescriptors};
use pando_node_host::threads::Pool;
use pando_protocol::ids::Incarnation;
use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use super::{ChildOptions, ChildrenError, guard_loss};

/// The machine on which children run.
pub trait Machine: Debug + Send + Sync {
    /// The current time on the clock that the guard uses for leases.
    fn now(&self) -> BootTime;

    /// Sends the stop signal to the topmost of these processes. Returns whether others are left.
    fn signal_next_level(&self, spared: &mut SparedProcesses) -> io::Result<bool>;

    /// Starts the guard, and gives it its end of the socket.
    fn start_guard(&self, options: &ChildOptions, socket: OwnedFd) -> Result<Box<dyn GuardProcess>, ChildrenError>;

    /// Takes over the guard that the previous program of this process has started.
    fn adopt_guard(
        &self,
        options: &ChildOptions,
        saved: SavedGuard,
        inherited: &mut InheritedDescriptors,
    ) -> io::Result<Box<dyn GuardProcess>>;
}

/// The processes of the guard and the sentinel in a handover. A simulated guard has none.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SavedGuard {
    guard: Option<u32>,
    sentinel: Option<u32>,
    sentinel_pipe: Option<DescriptorNumber>,
}

/// A run that has a process.
#[derive(Debug, Clone, Copy)]
pub struct StartedRun {
    /// The run.
    pub incarnation: Incarnation,
    /// The process id of its reaper.
    pub reaper: u32,
}

/// The processes below a guard that the node kills itself.
#[derive(Debug, Clone)]
pub enum Victims {
    /// All processes, except for those of these runs.
    AllBut(Vec<StartedRun>),
    /// The processes of these runs.
    Only(Vec<StartedRun>),
}

/// The process of a guard.
pub trait GuardProcess: Send {
    /// Sends SIGKILL to the guard, unless it is gone already.
    fn kill(&mut self);

    /// Sends SIGKILL to processes below the guard, without its help.
    fn kill_below(&mut self, victims: Victims) -> BoxFuture<'static, io::Result<()>>;

    /// Leaves the guard to the next program of this process.
    fn save(self: Box<Self>, kept: &mut KeptDescriptors) -> SavedGuard;

    /// Waits for the exit of a guard that was ordered to leave.
    fn ended(self: Box<Self>) -> BoxFuture<'static, ()>;

    /// Kills a lost guard and all processes that it has left. Returns the lock of the data folder if it is certain that
    /// none remains.
    fn clean_up(self: Box<Self>, lock: GuardLock, reapers: Vec<u32>) -> BoxFuture<'static, Option<GuardLock>>;
}

/// The machine on which this process runs.
#[derive(Debug)]
pub struct ThisMachine;

impl Machine for ThisMachine {
    fn now(&self) -> BootTime {
        BootTime::now()
    }

    fn signal_next_level(&self, spared: &mut SparedProcesses) -> io::Result<bool> {
        spared.signal_next_level()
    }

    /// Also makes this process a subreaper, so that no process escapes if the guard dies.
    fn start_guard(&self, options: &ChildOptions, socket: OwnedFd) -> Result<Box<dyn GuardProcess>, ChildrenError> {
        let cannot = |what| move |source| ChildrenError::Io { what, source };
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))
            .map_err(|error| cannot("become a subreaper")(error.into()))?;
        let (watched, held) = io::pipe().map_err(cannot("make a pipe for the sentinel"))?;
        let process = spawn_guard(options, socket, held)?;
        raise_open_files();
        Ok(Box::new(
            RealGuard::watched(options, process, watched, None).map_err(cannot("start the sentinel"))?,
        ))
    }

    fn adopt_guard(
        &self,
        options: &ChildOptions,
        saved: SavedGuard,
        inherited: &mut InheritedDescriptors,
    ) -> io::Result<Box<dyn GuardProcess>> {
        let (guard, pipe) = saved.guard.zip(saved.sentinel_pipe).ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(RealGuard::watched(
            options,
            OwnChild::adopt(guard),
            inherited.take(pipe)?.into(),
            saved.sentinel,
        )?))
    }
}

struct RealGuard {
    process: OwnChild,
    sentinel: Sentinel,
    sentinel_pipe: io::PipeReader,
    data: PathBuf,
    mark: String,
}

impl RealGuard {
    /// Lets a sentinel watch the guard. `running` is the id of a sentinel that does so already.
    fn watched(
        options: &ChildOptions,
        process: OwnChild,
        pipe: io::PipeReader,
        running: Option<u32>,
    ) -> io::Result<Self> {
        let ChildOptions {
            program,
            data,
            mark,
            lock,
            ..
        } = options;
        let sentinel = Sentinel::start(
            program,
            data,
            mark,
            pipe.try_clone()?,
            lock.share()?,
            running,
            &Pool::Work.handle(),
        );
        Ok(Self {
            process,
            sentinel,
            sentinel_pipe: pipe,
            data: data.clone(),
            mark: mark.clone(),
        })
    }
}

impl GuardProcess for RealGuard {
    fn kill(&mut self) {
        self.process.kill();
    }

    fn save(self: Box<Self>, kept: &mut KeptDescriptors) -> SavedGuard {
        SavedGuard {
            guard: self.process.id(),
            sentinel: self.sentinel.id(),
            sentinel_pipe: Some(kept.keep(self.sentinel_pipe)),
        }
    }

    fn kill_below(&mut self, victims: Victims) -> BoxFuture<'static, io::Result<()>> {
        let guard = self.process.id().and_then(pid);
        Box::pin(Pool::Lease.blocking(move || {
            let guard = guard.ok_or_else(|| io::Error::other("the guard is gone"))?;
            match victims {
                Victims::AllBut(spared) => {
                    kill_descendants(&[guard], &spared.iter().filter_map(|run| pid(run.reaper)).collect())
                }
                Victims::Only(runs) => {
                    let mut reapers = Vec::new();
                    for reaper in runs.iter().filter_map(|run| pid(run.reaper)) {
                        // The reaper may have ended, and another process may have its id.
                        if Stat::of(reaper)?.is_some_and(|process| process.parent == Some(guard)) {
                            reapers.push(reaper);
                        }
                    }
                    kill_descendants(&reapers, &HashSet::new())
                }
            }
        }))
    }

    fn ended(mut self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            _ = self.process.wait().await;
            self.sentinel.end().await;
        })
    }

    fn clean_up(mut self: Box<Self>, lock: GuardLock, reapers: Vec<u32>) -> BoxFuture<'static, Option<GuardLock>> {
        // The guard may still be alive although its socket has closed.
        self.kill();
        let Self {
            mut process,
            sentinel,
            data,
            mark,
            ..
        } = *self;
        Box::pin(async move {
            _ = process.wait().await;
            // Kill the leftover processes now, without waiting for the lock of the data folder. A reaper that hangs on
            // the disk would keep holding that lock. A second search follows below, once the lock is acquired again.
            let swept = mark.clone();
            match Pool::Work.blocking(move || sweep(&swept)).await {
                Ok(found) => {
                    tracing::warn!(found, "cleaned up the processes that the guard left");
                    sentinel.kill().await;
                }
                Err(_) => sentinel.end().await,
            }
            drop(lock);
            let cleaned = Pool::Work
                .blocking(move || guard_loss::clean_up(&data, &mark, &reapers))
                .await;
            cleaned
                .inspect_err(|error| tracing::error!(%error, "the processes that the guard left could not be removed"))
                .ok()
        })
    }
}

fn pid(number: u32) -> Option<Pid> {
    Pid::from_raw(number.try_into().ok()?)
}

fn spawn_guard(options: &ChildOptions, socket: OwnedFd, sentinel: io::PipeWriter) -> Result<OwnChild, ChildrenError> {
    // Start the guard from `/proc/self/exe` if it is this program. The guard must be of the same build, and an upgrade
    // may have replaced the program's file since this process started.
    let is_own = pando_node_host::builds::own_path().is_ok_and(|own| own == options.program);
    let mut guard = Command::new(if is_own {
        "/proc/self/exe".as_ref()
    } else {
        options.program.as_os_str()
    });
    guard
        .arg0(&options.program)
        .arg("guard")
        .stdin(Stdio::from(socket))
        .stdout(sentinel);
    OwnChild::spawn(&mut guard).map_err(|source| ChildrenError::Guard {
        program: options.program.clone(),
        source,
    })
}

/// Raises the node's limit of open files, because each run takes two descriptors for its output. Call this only after
/// the guard has started. The guard passes on the limit that it inherits to the children, and they should get the
/// original one.
fn raise_open_files() {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let raised = rustix::process::Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    let _ = rustix::process::setrlimit(rustix::process::Resource::Nofile, raised);
}
