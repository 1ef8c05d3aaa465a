//! How a run ended, and why a child or supervisor is down: evidence that is kept. See `docs/design.md#endings-and-budgets`.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::codec::table as added;
use crate::types::ids::{Incarnation, NodeName, Path};
use crate::types::signal::Signal;

/// Most bytes of standard error that an ending keeps.
pub const MAX_STDERR: usize = 4 << 10;
/// Most lines of standard error that an ending keeps.
pub const MAX_STDERR_LINES: usize = 20;

/// How an incarnation ended, as its runner saw it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// What ended it.
    pub how: ExitHow,
    /// From its start to its end; zero where it never started.
    pub ran: Duration,
    /// How long it was ready; `None` where it never was.
    pub healthy: Option<Duration>,
    /// Whether the kernel killed it for memory.
    pub out_of_memory: OutOfMemory,
    /// The last lines of its standard error: at most [`MAX_STDERR_LINES`] and [`MAX_STDERR`] bytes. `None`: the same as those
    /// of the ending before on that node, and not sent again.
    pub stderr: Option<String>,
    /// How many other processes were killed after the main process had ended.
    #[serde(default, with = "added::LeftBehind")]
    pub left_behind: u32,
    /// If it was not ready in time: what its probe did, such as `failed with exit code 3: no schema`.
    #[serde(default, with = "added::ProbeFailure")]
    pub probe_failure: Option<String>,
    /// For a worker: a sentence about the last of its lines that the node refused.
    #[serde(default, with = "added::RefusedLine")]
    pub refused_line: Option<String>,
    /// The resource limit that it ran into.
    #[serde(default, with = "added::ExitLimit")]
    pub limit: Option<ReachedLimit>,
    /// For a worker that had room to start a message: the deliveries that it had got and not started.
    #[serde(default, with = "added::Unstarted")]
    pub unstarted: Vec<u64>,
}

impl Exit {
    /// The exit of a run that was never ready, without further evidence.
    pub fn new(how: ExitHow, ran: Duration) -> Self {
        Self {
            how,
            ran,
            healthy: None,
            out_of_memory: OutOfMemory::No,
            stderr: None,
            left_behind: 0,
            probe_failure: None,
            refused_line: None,
            limit: None,
            unstarted: Vec::new(),
        }
    }
}

/// A resource limit that a run ran into.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReachedLimit {
    /// The kernel killed it at so many bytes.
    Memory(u64),
    /// The kernel refused it more processes than these.
    Processes(u32),
}

/// What ended a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExitHow {
    /// The main process exited with this code.
    Code(u8),
    /// A signal ended the main process.
    Signal(Signal),
    /// It could not be started: no such program, no permission, no such folder.
    StartFailed(String),
    /// It was not ready in time, and the runner killed it.
    Unready(Duration),
    /// Its reaper was killed, and the guard killed the rest of its tree.
    ReaperLost,
    /// A worker worked on a message without progress for this long, and the runner killed it.
    Hung(Duration),
    /// A worker held messages and started none for this long, and the runner killed it.
    Idle(Duration),
    /// A worker broke its protocol, and the runner killed it; how.
    Misbehaved(String),
}

/// Whether the kernel killed a process for memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutOfMemory {
    /// It did not, or the node cannot tell.
    No,
    /// The kernel killed some process at about that time. Only nodes of the first release report this.
    Likely,
    /// The kernel's log or the cgroup of the run says so.
    Yes,
}

/// The classes of causes, which say who pays (see `docs/design.md#endings-and-budgets`). Only ever appended to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub enum CauseClass {
    /// Exit with a code that the spec calls normal.
    Normal,
    /// Another exit code, or a signal.
    Crash,
    /// Not ready in time, or failed its liveness check.
    Unhealthy,
    /// Could not be started.
    StartFailed,
    /// We asked for it: operator, update, shutdown of the supervisor or of the node.
    Stopped,
    /// The reaper was killed; the tree fell to the guard.
    ReaperLost,
    /// The session it ran under is over.
    NodeLost,
    /// A restart budget was spent below.
    Escalated,
    /// Significant children ended, and their supervisor with them.
    AutoShutdown,
}

impl CauseClass {
    /// The class in words, as people and JSON see it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::Crash => "crash",
            Self::Unhealthy => "unhealthy",
            Self::StartFailed => "start_failed",
            Self::Stopped => "stopped",
            Self::ReaperLost => "reaper_lost",
            Self::NodeLost => "node_lost",
            Self::Escalated => "escalated",
            Self::AutoShutdown => "auto_shutdown",
        }
    }
}

impl fmt::Display for CauseClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Why a process ended, in more detail than [`CauseClass`]. Variants are only ever appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ExitKind {
    /// An exit that the spec calls normal.
    Normal,
    /// Any other exit code.
    ExitCode,
    /// A signal that Pando did not send.
    Signal,
    /// The kernel killed the process for lack of memory.
    OutOfMemory,
    /// A worker ended while it handled messages, and these were blamed.
    Message,
    /// The process was not ready in time.
    NotReady,
    /// A worker made no progress with its messages.
    Hung,
    /// A worker broke the worker protocol.
    Protocol,
    /// The program could not be started.
    StartFailed,
    /// The reaper of the process was killed.
    ReaperLost,
    /// Pando stopped the process.
    Stopped,
    /// The node was lost.
    NodeLost,
    /// The process failed its liveness check.
    NotAlive,
}

impl ExitKind {
    /// The kind of a reported exit whose cause has this class.
    pub fn of(exit: &Exit, class: CauseClass, blames_message: bool) -> Self {
        match exit.how {
            _ if class == CauseClass::Stopped => Self::Stopped,
            _ if exit.out_of_memory == OutOfMemory::Yes => Self::OutOfMemory,
            ExitHow::Code(_) | ExitHow::Signal(_) if class == CauseClass::Unhealthy => Self::NotAlive,
            ExitHow::Hung(_) | ExitHow::Idle(_) => Self::Hung,
            ExitHow::Misbehaved(_) => Self::Protocol,
            _ if blames_message => Self::Message,
            _ if class == CauseClass::Normal => Self::Normal,
            ExitHow::Code(_) => Self::ExitCode,
            ExitHow::Signal(_) => Self::Signal,
            ExitHow::StartFailed(_) => Self::StartFailed,
            ExitHow::Unready(_) => Self::NotReady,
            ExitHow::ReaperLost => Self::ReaperLost,
        }
    }

    /// The value of the label in the metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::ExitCode => "exit_code",
            Self::Signal => "signal",
            Self::OutOfMemory => "out_of_memory",
            Self::Message => "message",
            Self::NotReady => "not_ready",
            Self::NotAlive => "not_alive",
            Self::Hung => "hung",
            Self::Protocol => "protocol",
            Self::StartFailed => "start_failed",
            Self::ReaperLost => "reaper_lost",
            Self::Stopped => "stopped",
            Self::NodeLost => "node_lost",
        }
    }
}

/// One level of why something ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct Cause {
    /// What ended: a child, or a supervisor that escalated.
    pub path: Path,
    /// Its class.
    pub class: CauseClass,
    /// One sentence: `exit code 1 after 12 ms`, `6 crashes in 10 s`.
    pub message: String,
    /// The exit code of a process.
    pub code: Option<u8>,
    /// The signal that ended a process.
    pub signal: Option<Signal>,
    /// The run that ended; `None` for supervisors.
    pub incarnation: Option<Incarnation>,
    /// Where it ran; `None` for supervisors.
    pub node: Option<NodeName>,
    /// Its last lines of standard error.
    pub stderr: String,
}

/// A cause with all that led to it: the outermost level first, the process that crashed last.
///
/// A list and not a nest of boxes, so that no bytes from outside can overflow the stack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct CauseChain {
    /// Outermost first; never empty.
    pub levels: Vec<Cause>,
}

impl CauseChain {
    /// A chain of one level.
    pub fn of(cause: Cause) -> Self {
        Self { levels: vec![cause] }
    }

    /// This chain as the reason of `outer`.
    pub fn below(mut self, outer: Cause) -> Self {
        self.levels.insert(0, outer);
        self
    }

    /// The level that people see first. `None` only for a chain that came broken from outside.
    pub fn outermost(&self) -> Option<&Cause> {
        self.levels.first()
    }

    /// Where it began: the process.
    pub fn innermost(&self) -> Option<&Cause> {
        self.levels.last()
    }
}

impl fmt::Display for CauseChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (depth, cause) in self.levels.iter().enumerate() {
            if depth > 0 {
                f.write_str(", because ")?;
            }
            write!(f, "{}: {}", cause.path, cause.message)?;
        }
        Ok(())
    }
}
