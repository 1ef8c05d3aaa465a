//! The messages inside the runner. There is one type for each direction.
//!
//! ```text
//!   session ── ChildOrder ──► children ◄── RunReport ── the tasks of a run: output, readiness, worker
//!   session ◄─ ChildEvent ───┘
//! ```

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use pando_node_guard::BootTime;
use pando_node_guard::messages::{FromGuard, ToGuard, VoterAddress};
use pando_protocol::cause::Exit;
use pando_protocol::ids::{Incarnation, Path, SessionId};
use pando_protocol::mail::{Hand, Readiness, Settlement};
use pando_protocol::session::Observation;
use pando_protocol::spec::{Command, ProcessSpec, Signal};
use tokio::sync::{mpsc, oneshot};

/// Starts and stops processes. A node uses [`crate::children::ChildProcesses`], and the tests of sessions use a fake.
pub trait Processes: Send + 'static {
    /// The clock for leases and kill times.
    fn now(&self) -> BootTime;
    /// Queues an order and returns at once. The result arrives as a [`ChildEvent`].
    fn order(&self, order: ChildOrder);

    /// Makes all stops skip the wait for the connections of a service from now on. The runner calls this if a shutdown
    /// has little time left.
    fn hurry(&self) {}
}

/// An order from the session to the children. An order for a run that is unknown or has ended has no effect.
#[derive(Debug)]
pub enum ChildOrder {
    /// Starts a run.
    Start(RunStart),
    /// Gives a run a new spec, which differs only in keys that the process does not see.
    Adapt(Incarnation, Arc<ProcessSpec>),
    /// Stops a run as its spec says: the stop signal, the grace period, then SIGKILL.
    Stop(Incarnation),
    /// Sends SIGKILL to all processes of a run.
    Kill(Incarnation),
    /// Sends a signal to the main process of a run.
    Signal(Incarnation, Signal, SignalReply),
    /// Delivers messages to their workers.
    Deliver(Vec<Hand>),
    /// Pauses or resumes reading from the workers, together with their timeouts. Workers that are stopping are still
    /// read.
    HoldWorkers(bool),
    /// Lets a session run until this kill time. A session that is over stays over. The guard confirms with
    /// [`FromGuard::Renewed`], but may skip a renewal that a later one has replaced.
    Renew(SessionId, BootTime),
    /// Kills the runs of a session, except those that outlive it. [`FromGuard::Gone`] follows.
    EndSession(SessionId),
    /// Sets the voters to which the guard reports the death of this node.
    SetVoters(Vec<VoterAddress>),
    /// Passes [`ToGuard::Pace`] or [`ToGuard::Limit`] on to the guard.
    SendToGuard(ToGuard),
    /// Pings the guard. It answers with [`FromGuard::Here`], with this number or a later one.
    PingGuard(u64),
    /// Kills a guard that does not answer. [`ChildEvent::GuardLost`] follows.
    KillGuard,
    /// Stops all runs, and then ends the guard without an obituary.
    Shutdown {
        /// The longest grace period that any run gets.
        grace: Duration,
        /// Gets a reply when all runs and the guard are gone.
        reply: oneshot::Sender<()>,
    },
}

/// A run to start.
#[derive(Debug, Clone)]
pub struct RunStart {
    /// The child.
    pub path: Path,
    /// The run. It starts only if its number is above all that ran at this path before. With
    /// `on_disconnect = "continue"`, the newest run may start again after its end.
    pub incarnation: Incarnation,
    /// The session that the run belongs to. It must have been renewed before.
    pub session: SessionId,
    /// The spec of the run.
    pub spec: Arc<ProcessSpec>,
}

/// Receives the result of [`ChildOrder::Signal`].
pub type SignalReply = oneshot::Sender<io::Result<Signalled>>;

/// The process that received an operator's signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Signalled {
    /// The run.
    pub incarnation: Incarnation,
    /// The id of the main process.
    pub pid: u32,
}

/// An event of a run, a session or the guard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChildEvent {
    /// A run has started, is ready, or will never start. The cluster gets this observation.
    Observed(Observation),
    /// The run's worker has settled messages. This event always comes before the run's `Exited`.
    Settled {
        /// The run.
        incarnation: Incarnation,
        /// The settlements, in the order in which the worker sent them.
        settlements: Vec<Settlement>,
    },
    /// All processes and probes of the run are gone. Its output is read, and all results of its worker were reported.
    Exited {
        /// The child.
        path: Path,
        /// The run.
        incarnation: Incarnation,
        /// How the run ended.
        exit: Exit,
        /// The numbers of the deliveries that may have caused the exit.
        started: Vec<u64>,
        /// How long ago the tree ended. The backoff delay counts from then.
        age: Duration,
        /// Whether a SIGTERM to all processes of the node would explain the exit.
        may_be_service_stop: bool,
    },
    /// A message of the guard about itself or about a whole session. [`FromGuard::Gone`] follows the session's last
    /// exit.
    Guard(FromGuard),
    /// The guard died. This is the last event, and the node must exit.
    GuardLost {
        /// Whether it is certain that no child is left. That requires that the reapers have ended, the sweep has
        /// succeeded, and the node holds the lock again.
        nothing_left: bool,
    },
}

/// The channel on which the tasks of all runs report.
pub(crate) type Reporter = mpsc::UnboundedSender<(Incarnation, RunReport)>;

/// A report from one of the tasks of a run to the table of runs.
#[derive(Debug)]
pub(crate) enum RunReport {
    /// The run is ready.
    Ready,
    /// The run was not ready within this time. The text is the last failure of a network check.
    Unready(Duration, Option<String>),
    /// The result of the liveness check, as in [`Observation::Checked`].
    Checked(Option<String>),
    /// The result of the repeated readiness check, as in [`Observation::Rechecked`].
    Rechecked(Option<String>),
    /// The run requests this much time from now on, with `EXTEND_TIMEOUT_USEC=`.
    Extend(Duration),
    /// A probe must run now. The channel receives its result.
    Probe(Command, oneshot::Sender<Result<(), String>>),
    /// The running probe takes too long.
    KillProbe,
    /// The output has been read to its end. These are the last lines of standard error.
    Drained(String),
    /// The connections of the run's service have ended, or the time to drain them is over.
    ConnectionsOver,
    /// The exit may be reported now.
    DelayOver,
    /// The worker is ready for messages.
    WorkerReady(Readiness),
    /// The worker has settled these messages.
    Settled(Vec<Settlement>),
    /// The worker must be killed.
    Kill(KillReason),
    /// The worker was asked to stop. The stop signal may follow, with at most this grace period.
    StopSent(Option<Duration>),
    /// Every line of the worker has been read and reported.
    Closed(Remains),
}

/// The reason why a worker must be killed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KillReason {
    /// The worker was not ready within this time.
    Unready(Duration),
    /// The worker made no progress on started deliveries.
    Hung {
        /// The time without progress.
        limit: Duration,
        /// The numbers of the hung deliveries.
        deliveries: BTreeSet<u64>,
    },
    /// The worker held messages and started none of them for this long.
    Idle(Duration),
    /// The worker sent too many invalid lines. The text is the error for the last one.
    InvalidLines(String),
    /// The worker closed its socket but kept running.
    Closed,
}

/// The unsettled deliveries and the last refused line of a worker that has ended.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Remains {
    /// The deliveries that the worker had started and not settled.
    pub started: Vec<u64>,
    /// The started deliveries that are to blame, if the worker was killed for a [`KillReason`].
    pub blamed: Vec<u64>,
    /// The deliveries that the worker had received but not started, if it had the capacity to start one.
    pub unstarted: Vec<u64>,
    /// The last line that the node refused, and the reason.
    pub refused: Option<String>,
}
