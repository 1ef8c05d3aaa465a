//! Defines the messages between node, guard and reapers. Each is one datagram on a SEQPACKET socket pair.
//!
//! ```text
//!   node ── ToGuard ───► guard ── ToReaper ───► reaper
//!   node ◄─ FromGuard ── guard ◄─ FromReaper ── reaper
//! ```
//!
//! The guard outlives an upgrade in place. An old one skips an added field, and any other change to these messages
//! needs a new `HANDOVER_VERSION`.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use pando_protocol::added;
use pando_protocol::cause::ReachedLimit;
use pando_protocol::ids::{Incarnation, NodeName, SessionId};
use pando_protocol::spec::{OnDisconnect, ProcessSpec, ResourceLimits, RunAs, Signal};
use serde::{Deserialize, Serialize};

use super::clock::BootTime;
use crate::cgroups::RunCgroup;

/// The size of the largest message, in bytes. It leaves room for a command and its environment, which have at most 64
/// KiB. It also fits into the default buffer of a socket, which holds 208 KiB.
pub const MESSAGE_LIMIT: usize = 160 << 10;

/// Identifies one process tree under a reaper. That is either a run of a child, or a *probe*: a command that checks the
/// readiness or liveness of that run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RunId {
    /// The run of the child.
    pub incarnation: Incarnation,
    /// Zero for the child itself. A higher number identifies one execution of a health check command for this run.
    pub probe: u32,
}

impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.probe {
            0 => write!(f, "run {}", self.incarnation),
            probe => write!(f, "probe {probe} of run {}", self.incarnation),
        }
    }
}

/// The times that follow from one renewal of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// When the node asked for the renewal. The [`StopLimit`] of a run counts from this time.
    pub sent: BootTime,
    /// The time until the node asks for the next one.
    pub beat: Duration,
    /// The time at which the guard kills the runs of the session, except for those that survive a disconnect.
    pub kill_at: BootTime,
}

impl Renewal {
    /// A single renewal that lets runs continue for `time` from `sent`.
    pub fn lasting(sent: BootTime, time: Duration) -> Self {
        Self {
            sent,
            beat: Duration::ZERO,
            kill_at: sent.plus(time),
        }
    }

    /// When a run with this `stop_after` must stop. It gets at least two beats, because a shorter time could run out
    /// between two regular renewals. Those never reach beyond the lease, for which the cluster waits in any case.
    pub fn stop_at(self, stop_after: Duration) -> BootTime {
        let earliest = self
            .sent
            .plus(self.beat * 2)
            .min(self.kill_at.plus(crate::FENCE_MARGIN));
        self.sent.plus(stop_after).max(earliest)
    }
}

/// A message from the node to its guard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToGuard {
    /// Tells the guard to which voters it must report the node's death. The node sends this as its first message,
    /// together with the descriptor of the data folder's lock. It sends it again if the voters change.
    Configure(Configuration),
    /// Renews the lease of a session. This has no effect on a session that is over.
    Renew {
        /// The session.
        session: SessionId,
        /// The new times.
        renewal: Renewal,
    },
    /// Starts a run. The message carries the write ends of standard output and standard error, or no descriptor if the
    /// output is discarded. An optional third descriptor is the standard input.
    Start(StartOrder),
    /// Sends the signal to the run's process group, and SIGKILL to its tree after the grace period.
    Stop {
        /// The run.
        run: RunId,
        /// The signal.
        signal: Signal,
        /// The grace period. `None` means no limit.
        grace: Option<Duration>,
    },
    /// Sends SIGKILL to the whole tree.
    Kill {
        /// The run.
        run: RunId,
    },
    /// Sends a signal to the main process.
    Signal {
        /// The run.
        run: RunId,
        /// The signal.
        signal: Signal,
    },
    /// Ends a session before its lease runs out. The guard kills the session's runs, except for those that survive a
    /// disconnect, and starts no new ones.
    ///
    /// If the node dies later, the guard's report to the cluster names this session only if such surviving runs
    /// existed.
    EndSession {
        /// The session.
        session: SessionId,
    },
    /// Kills all runs and ends the guard. This is a clean shutdown, so the guard reports no death to the cluster.
    Leave,
    /// A ping. The guard answers at once, after it has handled all earlier messages.
    Call {
        /// The number of this ping.
        number: u64,
    },
    /// Postpones the SIGKILL of a stop.
    Extend {
        /// The run.
        run: RunId,
        /// The time from now until SIGKILL.
        time: Duration,
    },
    /// Changes how long a run may continue without a lease renewal (its [`StopLimit`]). The new time counts from the
    /// last renewal of `session`. The Raft log must already assign the run to that session.
    ///
    /// This has no effect if the session is over, or if the run's old time has already run out.
    Limit {
        /// The run.
        run: RunId,
        /// The session.
        session: SessionId,
        /// The new limit.
        limit: StopLimit,
    },
}

/// Whether a run survives the end of its session. Only a run with [`Self::Never`] is killed then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outlives {
    /// The run is killed when its session is over.
    Never,
    /// The run continues until it is stopped, or until the node ends.
    Always,
    /// The run continues after its session has ended, until it is stopped or the node ends. It may also start without a
    /// valid session, because its spec (`on_disconnect = "continue"`) allows two copies of the child at once.
    AndRestarts,
    /// The run continues until its lease has not been renewed for the time given here (`stop_after`).
    Until(StopLimit),
}

/// How the guard ends a run whose lease is not renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopLimit {
    /// The time from the last renewal to the stop signal.
    pub after: Duration,
    /// The stop signal.
    pub signal: Signal,
    /// The time from the stop signal to SIGKILL. If it is zero, the guard sends only SIGKILL.
    pub grace: Duration,
}

impl Outlives {
    /// The value for a run of this spec.
    pub fn of(spec: &ProcessSpec) -> Self {
        match spec.on_disconnect {
            OnDisconnect::Stop => Self::Never,
            OnDisconnect::Keep => Self::Always,
            OnDisconnect::Continue => Self::AndRestarts,
            OnDisconnect::StopAfter(after) => Self::Until(StopLimit {
                after,
                signal: spec.stop_signal,
                grace: spec.shutdown.limit().unwrap_or_default(),
            }),
        }
    }
}

/// The settings that the guard needs to report the death of its node to a voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// The name of the node.
    pub node: NodeName,
    /// The folder with the node's certificate and key, as bytes of a path.
    pub identity: Vec<u8>,
    /// The voters to which the guard can report. It tries them in this order, and then begins again with the first.
    pub voters: Vec<VoterAddress>,
    /// How long the guard tries to report the death of its node. The default is [`super::OBITUARY_LIMIT`].
    pub obituary_limit: Duration,
}

/// The name and address of a voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterAddress {
    /// The voter's name, as in its certificate.
    pub name: NodeName,
    /// `host:port`.
    pub address: String,
    /// The cluster id that the voter must have.
    pub cluster: Option<pando_protocol::ids::ClusterId>,
}

/// The order to start a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartOrder {
    /// The id of the run. An id may be started a second time only with [`Outlives::AndRestarts`], and only after its
    /// previous processes have ended.
    pub run: RunId,
    /// The session that the run belongs to.
    pub session: SessionId,
    /// The program, followed by its arguments. A program without `/` is looked up in the PATH of `environment`.
    pub command: Vec<String>,
    /// The whole environment, as `KEY=VALUE` entries.
    pub environment: Vec<Vec<u8>>,
    /// The working folder, as bytes of a path.
    pub folder: Vec<u8>,
    /// Whether to create the working folder if it is missing. This is true for folders inside the child's own folder.
    /// The new process creates it, so a disk that hangs delays only this run.
    pub make_folder: bool,
    /// Whether the run survives the end of its session.
    pub outlives: Outlives,
    /// The user, the limits and the secrets of the run.
    pub confinement: Box<Confinement>,
    /// The end of the run's backoff, if the order comes up to [`LONGEST_LEAD`] earlier. The reaper prepares the run at
    /// once, and starts the program at this time.
    #[serde(default, with = "added::StartNotBefore")]
    pub not_before: Option<BootTime>,
}

/// The longest time by which a [`StartOrder`] may precede its program.
pub const LONGEST_LEAD: Duration = Duration::from_millis(10);

/// The user, resource limits, secrets and folders of a run. The reaper sets them up before it starts the program. Paths
/// are stored as bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confinement {
    /// The user and the group.
    pub run_as: Option<RunAs>,
    /// The umask.
    pub umask: Option<u16>,
    /// The names of variables, each with the file that holds its value.
    pub env_files: BTreeMap<String, String>,
    /// The files of the spec key `env_file`, each with many variables. A relative path begins in the child's own
    /// folder.
    pub variable_files: Vec<String>,
    /// The variables that come only from the node's own environment. The `variable_files` may override them.
    pub inherited: Vec<String>,
    /// Whether the command is `pando-node container`.
    pub is_container: bool,
    /// Whether the reaper replaces the variables in the command.
    pub expands_command: bool,
    /// The resource limits. A health check command has none.
    pub limits: ResourceLimits,
    /// The cgroup to create. A health check command has none.
    pub cgroup: Option<RunCgroup>,
    /// The folder that holds the folders of all children. It lies in the data folder.
    pub work: Vec<u8>,
    /// The child's own folder, relative to `work`.
    pub own_folder: String,
    /// The socket of a worker. If it is set, the main process gets the stop signal alone.
    ///
    /// A child with `stop_group = false` and no socket has its own folder here. The guard gives
    /// the path to the child's user, who owns it already.
    pub worker_socket: Option<Vec<u8>>,
    /// The paths that are hidden from the run, except for its own two folders. If there is none, the run is not
    /// confined.
    #[serde(default, with = "added::HiddenFromRun")]
    pub hidden: Vec<Vec<u8>>,
    /// The temporary folder of the run, which the node has made. The reaper gives it to the child's user.
    #[serde(default, with = "added::RunTemporaryFolder")]
    pub temporary_folder: Option<Vec<u8>>,
    /// What the run may write in its own folder.
    #[serde(default, with = "added::RunFolderAccess")]
    pub access: FolderAccess,
}

/// What a run may write in its own folder. Each path begins there. The default allows everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderAccess {
    /// Whether the run may write only to its home and to `scratch`.
    pub is_read_only: bool,
    /// The writable folders, which the reaper creates.
    pub scratch: Vec<String>,
}

/// A message from the guard to its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromGuard {
    /// The guard is up and has its configuration.
    Configured,
    /// The guard has accepted a lease renewal. It will kill the session's runs at `kill_at`, unless another renewal
    /// comes.
    Renewed {
        /// The session.
        session: SessionId,
        /// The kill time.
        kill_at: BootTime,
    },
    /// The program runs.
    Started {
        /// The run.
        run: RunId,
        /// The id of the main process.
        pid: u32,
        /// The process id of the run's reaper.
        reaper: u32,
    },
    /// The run did not start and never will, because its session is over, unknown or not the newest.
    NotStarted {
        /// The run.
        run: RunId,
    },
    /// The run did not start and never will, because its reaper got no processor time within the lease.
    TooLate {
        /// The run.
        run: RunId,
    },
    /// A signal ended the main process, and other processes of the run remain. Those keep running until the node stops
    /// or kills the run.
    MainEnded {
        /// The run.
        run: RunId,
    },
    /// All processes of the run are gone.
    Ended {
        /// The run.
        run: RunId,
        /// How the run ended.
        ending: RunEnding,
    },
    /// The session's lease was not renewed in time. The guard kills the session's runs, except for those that survive a
    /// disconnect, and starts no new ones.
    Fenced {
        /// The session.
        session: SessionId,
    },
    /// The session is over, and its runs are gone, except for those that survive a disconnect.
    Gone {
        /// The session.
        session: SessionId,
    },
    /// The answer to the ping [`ToGuard::Call`]. The guard has handled all messages that came before that ping.
    Here {
        /// The number of the ping.
        number: u64,
    },
    /// The guard is stopping a run, because the node's lease has not been renewed for the run's `stop_after` time
    /// ([`StopLimit`]). A later renewal does not cancel the stop.
    Overdue {
        /// The run.
        run: RunId,
    },
}

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunEnding {
    /// How the main process ended.
    pub how: EndedHow,
    /// The time from the start of the main process to its end.
    pub ran: Duration,
    /// Whether Pando sent SIGKILL to the main process.
    pub killed: bool,
    /// The number of other processes that were killed after the main process had ended by itself.
    pub left_behind: u32,
    /// Whether the reaper received SIGTERM. That happens if a service manager signals all processes of the node.
    pub service_stops: bool,
    /// Whether the run's cgroup shows that the kernel killed the run for lack of memory.
    pub out_of_memory: bool,
    /// The resource limit that the run reached, if any.
    pub limit: Option<ReachedLimit>,
}

impl RunEnding {
    /// The ending of a run that never started, or whose reaper is gone.
    pub fn without_details(how: EndedHow, killed: bool) -> Self {
        Self {
            how,
            ran: Duration::ZERO,
            killed,
            left_behind: 0,
            service_stops: false,
            out_of_memory: false,
            limit: None,
        }
    }

    /// Whether the run may have ended because a service manager, such as systemd, sent SIGTERM to all processes of the
    /// node. That is so if the reaper received SIGTERM, or if the main process died of it, which a shell reports as
    /// exit code 143.
    pub fn may_be_service_stop(&self) -> bool {
        self.service_stops || matches!(self.how, EndedHow::Signal(Signal::TERM) | EndedHow::Code(143))
    }
}

/// How the main process ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndedHow {
    /// The process exited with this code.
    Code(u8),
    /// This signal ended the process.
    Signal(Signal),
    /// The program never ran, for this reason.
    StartFailed(String),
    /// The ending is unknown, because the reaper was killed.
    ReaperLost,
}

/// A message from the guard to a reaper.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToReaper {
    /// Sends the signal to the process group, and SIGKILL to the tree after the grace period.
    Stop {
        /// The signal.
        signal: Signal,
        /// The grace period. `None` means no limit.
        grace: Option<Duration>,
    },
    /// Sends SIGKILL to the tree.
    Kill,
    /// Sends a signal to the main process.
    Signal(Signal),
    /// See [`ToGuard::Extend`].
    Extend(Duration),
}

/// A message from a reaper to the guard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromReaper {
    /// The program runs. The message carries a pidfd of the main process, so that the guard can kill it without waiting
    /// for the reaper to be scheduled.
    Started {
        /// The id of the main process.
        pid: u32,
    },
    /// See [`FromGuard::MainEnded`].
    MainEnded,
    /// All processes of the run are gone. This is the reaper's last message.
    Ended(RunEnding),
    /// See [`FromGuard::TooLate`]. This is the reaper's only message.
    TooLate,
}
