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

/// Starts and stops processes. A node uses [`crate::children::ChildProcesses`]; the tests of sessions bring their own.
pub trait Processes: Send + 'static {
    /// The clock for leases and kill times.
    fn now(&self) -> BootTime;
    /// Queues an order and returns at once. The result arrives as a [`ChildEvent`].
    fn order(&self, order: ChildOrder);

    /// From now on, no stop waits for the connections of a service. The node is shutting down and has little time.
    fn hurry(&self) {}
}

/// What the node wants done with its children. An order for a run that is unknown or has ended has no effect.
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
    /// Pauses or resumes reading from the workers, and their timeouts. Workers that are stopping are still read.
    HoldWorkers(bool),
    /// Lets a session run until this kill time. A session that is over stays over. The guard confirms with
    /// [`FromGuard::Renewed`], but may skip a renewal that a later one has replaced.
    Renew(SessionId, BootTime),
    /// Kills the runs of a session, except those that outlive it. [`FromGuard::Gone`] follows.
    EndSession(SessionId),
    /// Sets the voters that the guard tells of this node's death.
    SetVoters(Vec<VoterAddress>),
    /// Passes [`ToGuard::Pace`] or [`ToGuard::Limit`] on to the guard.
    TellGuard(ToGuard),
    /// Asks whether the guard is alive. [`FromGuard::Here`] follows, with this number or a later one.
    CallGuard(u64),
    /// Kills a guard that does not answer. [`ChildEvent::GuardLost`] follows.
    KillGuard,
    /// Stops all runs, and then ends the guard without an obituary.
    Shutdown {
        /// The longest grace period that any run gets.
        grace: Duration,
        /// Notified when everything is gone.
        reply: oneshot::Sender<()>,
    },
}

/// A run to start.
#[derive(Debug, Clone)]
pub struct RunStart {
    /// The child.
    pub path: Path,
    /// The run. It starts only if its number is above all that ran at this path before. With `on_disconnect = "continue"`, the
    /// newest run may start again after its end.
    pub incarnation: Incarnation,
    /// The session it belongs to; it must have been renewed before.
    pub session: SessionId,
    /// How to run it.
    pub spec: Arc<ProcessSpec>,
}

/// Receives the result of [`ChildOrder::Signal`].
pub type SignalReply = oneshot::Sender<io::Result<Signalled>>;

/// The process that received an operator's signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Signalled {
    /// The run.
    pub incarnation: Incarnation,
    /// Its main process.
    pub pid: u32,
}

/// What happened to a run, a session or the guard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChildEvent {
    /// A run has started, is ready, or will never start. The cluster gets this observation.
    Observed(Observation),
    /// Its worker settled messages. Before `Exited`.
    Settled {
        /// The run.
        incarnation: Incarnation,
        /// In the order in which it said it.
        settlements: Vec<Settlement>,
    },
    /// Its whole process tree is gone, probes included, its output is read, and all is told that its worker said.
    Exited {
        /// The child.
        path: Path,
        /// The run.
        incarnation: Incarnation,
        /// How it ended.
        exit: Exit,
        /// The hands that are accused of it.
        started: Vec<u64>,
        /// How long ago the tree ended. The backoff delay counts from then.
        age: Duration,
        /// Whether a SIGTERM to all processes of the node would explain the exit.
        may_be_service_stop: bool,
    },
    /// What the guard says about itself or about a whole session. [`FromGuard::Gone`] follows the session's last exit.
    Guard(FromGuard),
    /// The guard died. The last event: the node must exit.
    GuardLost {
        /// Its reapers have ended their trees, what was left was swept, and the lock is held again: nothing that ran here is
        /// left. *False* where that is not known.
        nothing_left: bool,
    },
}

/// The channel on which the tasks of all runs report.
pub(crate) type Reporter = mpsc::UnboundedSender<(Incarnation, RunReport)>;

/// What the tasks of a run report to the table of runs.
#[derive(Debug)]
pub(crate) enum RunReport {
    /// The run is ready.
    Ready,
    /// The run was not ready within this time. The text says what a network probe did last.
    Unready(Duration, Option<String>),
    /// The result of the liveness check, as in [`Observation::Checked`].
    Checked(Option<String>),
    /// The result of the repeated readiness check, as in [`Observation::Rechecked`].
    Rechecked(Option<String>),
    /// The run asks for this much time from now on.
    Extend(Duration),
    /// A probe is due. The channel receives why it failed, if it did.
    Probe(Command, oneshot::Sender<Result<(), String>>),
    /// The running probe takes too long.
    KillProbe,
    /// The output has been read to its end. These are the last lines of standard error.
    Drained(String),
    /// The connections of its service have ended, or have had their time.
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

/// Why a worker is to be killed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KillReason {
    /// It was not ready in this time.
    Unready(Duration),
    /// It worked on these deliveries without progress for this long.
    Hung {
        /// For how long.
        limit: Duration,
        /// The deliveries.
        deliveries: BTreeSet<u64>,
    },
    /// It held messages and started none for this long.
    Idle(Duration),
    /// It said too much that cannot be taken; the last of it.
    InvalidLines(String),
    /// It closed its socket and went on running.
    Closed,
}

/// What the run of a worker leaves behind.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Remains {
    /// The deliveries that it had started and not settled.
    pub started: Vec<u64>,
    /// Those of them that the verdict blames, where it was killed for one.
    pub blamed: Vec<u64>,
    /// The deliveries that it had got and not started, if it had room to start one.
    pub unstarted: Vec<u64>,
    /// The last line that the node refused, and the reason.
    pub refused: Option<String>,
}
