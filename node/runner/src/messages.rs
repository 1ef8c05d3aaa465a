//! Defines the messages inside the runner. There is one type for each direction.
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
use pando_node_guard::messages::{FromGuard, Renewal, ToGuard, VoterAddress};
use pando_protocol::cause::Exit;
use pando_protocol::ids::{Incarnation, Path, SessionId};
use pando_protocol::mail::{DeliveredMessage, Readiness, Settlement};
use pando_protocol::session::Observation;
use pando_protocol::spec::{Command, ProcessSpec, Signal};
use tokio::sync::{mpsc, oneshot};

/// Starts and stops processes. A node uses [`crate::children::ChildProcesses`], and the tests of sessions use a fake.
pub trait Processes: Send + 'static {
    /// The clock for leases and kill times.
    fn now(&self) -> BootTime;
    /// Queues an order and returns at once. The result arrives as a [`ChildEvent`].
    fn order(&self, order: ChildOrder);

    /// How long before [`RunStart::not_before`] a start may be ordered.
    fn lead(&self) -> Duration {
        Duration::ZERO
    }

    /// From now on, stopping a child no longer waits for its open connections to drain. This is called if the node's
    /// shutdown has little time left.
    fn hurry(&self) {}
}

/// An order from the session loop to the code that manages the child processes. An order for a run that is unknown or
/// has ended has no effect.
#[derive(Debug)]
pub enum ChildOrder {
    /// Starts a run.
    Start(RunStart),
    /// Replaces the spec of a run without restarting it. The new spec differs only in settings that the node applies
    /// from outside the process, such as health checks.
    Adapt(Incarnation, Arc<ProcessSpec>),
    /// Stops a run as its spec says: the stop signal, the grace period, then SIGKILL.
    Stop(Incarnation),
    /// Stops a worker once it has finished the messages that it holds, or after this time.
    Finish(Incarnation, Duration),
    /// Ends that wait, if it still lasts.
    EndFinishing(Incarnation),
    /// Cancels the start of a run, unless the guard has got the order. [`Observation::NeverStarted`] then follows.
    Withdraw(Incarnation),
    /// Kills processes without the guard, because it is late. The guard reports their end when it continues.
    Fence(FenceScope),
    /// Sends SIGKILL to all processes of a run.
    Kill(Incarnation),
    /// Sends a signal to the main process of a run.
    Signal(Incarnation, Signal, SignalReply),
    /// Delivers messages to their workers.
    Deliver(Vec<DeliveredMessage>),
    /// Withdraws these deliveries of a session from their workers, because their messages were cancelled.
    Cancel(SessionId, Vec<u64>),
    /// Pauses (`true`) or resumes reading message results from the workers' sockets. The workers' timeouts pause too,
    /// so that no worker counts as hung because its result is unread. Workers that are stopping are still read.
    HoldWorkers(bool),
    /// Sets the time at which the guard kills the runs of this session, unless another renewal comes first. A session
    /// that is over cannot be renewed. The guard confirms with [`FromGuard::Renewed`], but may confirm only the last of
    /// several renewals.
    Renew(SessionId, Renewal),
    /// Kills the runs of a session, except those whose `on_disconnect` lets them continue. The guard answers with
    /// [`FromGuard::Gone`] once they have ended.
    EndSession(SessionId),
    /// Sets the voters to which the guard reports the death of this node.
    SetVoters(Vec<VoterAddress>),
    /// Forwards a setting to the guard, such as how long a run may continue without a renewal ([`ToGuard::Limit`]).
    SendToGuard(ToGuard),
    /// Pings the guard. It answers with [`FromGuard::Here`], with this number or a later one.
    PingGuard(u64),
    /// Kills a guard that does not answer. [`ChildEvent::GuardLost`] follows.
    KillGuard,
    /// Stops all runs, and then makes the guard exit without reporting this node to the voters as dead.
    Shutdown {
        /// The longest grace period that any run gets.
        grace: Duration,
    },
    /// Ends the supervision of all runs for a handover, unless one of them is starting or ending at this moment.
    Freeze(crate::children::FreezeReply),
}

/// The runs that the node kills in the place of its guard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FenceScope {
    /// All runs, except for those that have started and may outlive their session.
    Session,
    /// These runs with `stop_after`. They share one order, because each order searches all processes.
    Runs(BTreeSet<Incarnation>),
}

/// A run to start.
#[derive(Debug, Clone)]
pub struct RunStart {
    /// The child.
    pub path: Path,
    /// The number of the run. The run starts only if this number is higher than that of every earlier run of the child
    /// on this node. As an exception, a child with `on_disconnect = "continue"` may restart with its last number.
    pub incarnation: Incarnation,
    /// The session that the run belongs to. A [`ChildOrder::Renew`] for that session must precede the start.
    pub session: SessionId,
    /// The spec of the run.
    pub spec: Arc<ProcessSpec>,
    /// The end of the run's backoff, if that is still to come. The run is prepared meanwhile.
    pub not_before: Option<BootTime>,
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
    /// A fact about a run that must be reported to the cluster, such as that it has started or is ready.
    Observed(Observation),
    /// A worker has reported results for messages, such as done or failed. This event always comes before the run's
    /// `Exited`.
    Settled {
        /// The run.
        incarnation: Incarnation,
        /// The result for each message, in the order in which the worker sent them.
        settlements: Vec<Settlement>,
    },
    /// The run has ended, and all its processes are gone, including health checks. Its output has been read, and if it
    /// is a worker, all its results were reported.
    Exited {
        /// The child.
        path: Path,
        /// The run.
        incarnation: Incarnation,
        /// How the run ended.
        exit: Exit,
        /// The delivery numbers of the messages that the worker was handling and that may have caused the exit.
        started: Vec<u64>,
        /// How long ago the run's processes ended. The backoff delay counts from then.
        age: Duration,
        /// Whether the exit may be due to a service manager that stops the node by sending SIGTERM to all its
        /// processes.
        may_be_service_stop: bool,
    },
    /// A message of the guard about itself or about a whole session. [`FromGuard::Gone`], which says that a session has
    /// no processes left, comes after the `Exited` events of those processes.
    Guard(FromGuard),
    /// The guard died. This is the last event, and the node must exit.
    GuardLost {
        /// Whether it is certain that no child is left. That requires that the reapers have ended, that the search for
        /// leftover processes has succeeded, and that the node holds the guard's lock file again.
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
    /// The result of the liveness check: the error if the run has failed it too often, or `None` if the run passes.
    Checked(Option<String>),
    /// The result of a readiness check that is repeated after the run became ready: the error, or `None` if the run
    /// passes again.
    Rechecked(Option<String>),
    /// The run has sent `EXTEND_TIMEOUT_USEC=` to ask for this much more time, counted from now.
    Extend(Duration),
    /// This health check command must be started now. The channel receives its result.
    Probe(Command, oneshot::Sender<Result<(), String>>),
    /// The running health check command must be killed, because it takes too long or is no longer needed.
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
    /// The worker has finished its messages, or its time for that is over.
    Finished,
    /// The node has written the message `stop` to the worker's socket, so it may now send the stop signal. The
    /// duration, if any, caps the grace period before SIGKILL.
    StopSent(Option<Duration>),
    /// Everything that the worker sent on its socket has been read and reported.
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

/// What a worker left behind when it ended: the messages that it did not finish, and the last input from it that the
/// node refused.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Remains {
    /// The delivery numbers of the messages that the worker had started to handle, but had not finished.
    pub started: Vec<u64>,
    /// The delivery numbers of the messages that are to blame if the node killed the worker, such as those on which it
    /// hung.
    pub blamed: Vec<u64>,
    /// The delivery numbers of the messages that the worker had received but not started, although it had the capacity
    /// to start one.
    pub unstarted: Vec<u64>,
    /// The last invalid line that the worker sent on its socket, with the reason why the node refused it.
    pub refused: Option<String>,
    /// The hang for which the node has asked the worker to stop. It explains the end, even if the worker exits by itself.
    pub hang: Option<Hang>,
}

/// A hang that ends a worker after its other messages have finished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hang {
    /// The time without progress.
    pub limit: Duration,
    /// The delivery number and the error of each hung message that the worker has reported.
    pub errors: Vec<(u64, String)>,
}
