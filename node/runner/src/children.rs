//! The children of this node: starts, stops and watches them through the guard.
//!
//! ```text
//!   session ── start, stop, renew ──► Children ══ runs (one task) ══ guard ── reapers
//!   session ◄─ Started, Ready, Exited ───────────────┘   └── one task a run: its output, its readiness, its messages
//! ```
//!
//! Decides nothing: what should run, when and where is the session's to know. An order is queued and returns at once; what
//! came of it is an event.

mod board;
mod driver;
mod environment;
mod guard_link;
mod guard_loss;
mod guard_queue;
mod liveness;
mod machine;
mod network_check;
mod notify;
mod oom;
mod ports;
mod preparing;
mod probe;
mod proxy_header;
mod ready;
mod reloads;
mod run;
mod secrets;
mod setup;
mod table;
mod traffic;
mod usage;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pando_node_guard::cgroups::Cgroups;
use pando_node_guard::messages::VoterAddress;
use pando_node_guard::{BootTime, GuardLock, OBITUARY_LIMIT};
use pando_node_host::disk::Disk;
use pando_node_telemetry::traces::Traces;
use pando_protocol::ids::NodeName;
use tokio::sync::{mpsc, oneshot};

pub use self::board::{RunBoard, RunFigures};
pub use self::machine::{GuardProcess, Machine, ThisMachine};
pub use self::notify::{MAX_EXTENSION, Notices};
pub use self::ports::{ChildConnection, PortBoard, PortNumbers};
pub use self::proxy_header::ClientAddresses;
pub use self::secrets::{CONNECTIONS_OF_A_RUN, KnownRun, SecretBoard};
pub use self::traffic::ConnectionTraffic;
use crate::files::NodeFiles;
use crate::{ChildEvent, ChildOrder, Processes};

/// Events that wait for the session. Beyond it they wait inside, a few for each run.
const WAITING_EVENTS: usize = 256;

/// Beyond the grace of its runs, a guard that is told to go has this long: for trees that die slowly, and for their output.
const SHUTDOWN_PATIENCE: Duration = Duration::from_secs(2);

/// What [`ChildProcesses::launch`] needs.
#[derive(Debug)]
pub struct ChildOptions {
    /// The node.
    pub node: NodeName,
    /// Its data folder. Children work in `work/` below it and their output lies in `logs/`.
    pub data: PathBuf,
    /// The disk of that folder.
    pub disk: Disk,
    /// The mark of the data folder, see [`pando_node_guard::mark`].
    pub mark: String,
    /// The held lock of the data folder. It is kept until [`ChildProcesses::shutdown`] returns, else until the process ends.
    pub lock: GuardLock,
    /// The program that is the guard when called with the one argument `guard`: this very program, by default.
    pub program: PathBuf,
    /// The folder with the node's certificate and key, for the obituary.
    pub identity: PathBuf,
    /// The source of the files of children. By default it has only the files in the data folder.
    pub files: NodeFiles,
    /// The voters that the guard tells of this node's death.
    pub voters: Vec<VoterAddress>,
    /// For how long it tries. Default [`OBITUARY_LIMIT`].
    pub obituary_limit: Duration,
    /// The size at which a file of a child's log is rotated. Default [`crate::logs::LOG_FILE_BYTES`].
    pub log_file_bytes: u64,
    /// The cgroups for the runs. By default there are none.
    pub cgroups: Cgroups,
    /// Where the runs are shown to the rest of the node.
    pub board: RunBoard,
    /// The name of the socket through which children send. By default there is none.
    pub node_socket: Option<String>,
    /// Where traces of messages go. Default: nowhere.
    pub traces: Traces,
    /// The boot clock and the guard. By default they are the real ones.
    pub machine: Arc<dyn Machine>,
}

impl ChildOptions {
    /// Options with the defaults, for a node without voters to tell.
    ///
    /// # Errors
    /// Where this program's own path is unknown.
    pub fn new(node: NodeName, data: PathBuf, mark: String, lock: GuardLock) -> io::Result<Self> {
        Ok(Self {
            identity: data.clone(),
            files: NodeFiles::new(&data),
            disk: Disk::new(&data),
            node,
            data,
            mark,
            lock,
            program: pando_node_host::builds::own_path()?,
            voters: Vec::new(),
            cgroups: Cgroups::default(),
            board: RunBoard::default(),
            obituary_limit: OBITUARY_LIMIT,
            log_file_bytes: crate::logs::LOG_FILE_BYTES,
            node_socket: None,
            traces: Traces::off(),
            machine: Arc::new(ThisMachine),
        })
    }
}

/// Why the children could not be taken care of.
#[derive(Debug, thiserror::Error)]
pub enum ChildrenError {
    /// The guard could not be started.
    #[error("cannot start the guard {} guard", program.display())]
    Guard {
        /// The program.
        program: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The guard did not answer.
    #[error("the guard ended or did not answer within {0:?} of its start: look for its message on standard error")]
    Silent(Duration),
    /// The runtime or machine refused something.
    #[error("cannot {what}")]
    Io {
        /// What was tried.
        what: &'static str,
        /// Why.
        source: io::Error,
    },
}

/// The handle. Its orders are few for each run, and renewals replace each other, so the queue behind it needs no bound.
///
/// Dropping the last one, or the receiver of events, without [`ChildProcesses::shutdown`] is like the death of the node: the guard kills everything and sends
/// an obituary.
#[derive(Debug, Clone)]
pub struct ChildProcesses {
    orders: mpsc::UnboundedSender<ChildOrder>,
    /// Renewals overtake other orders: preparing thousands of starts may take longer than a lease.
    renewals: mpsc::UnboundedSender<ChildOrder>,
    board: RunBoard,
    machine: Arc<dyn Machine>,
}

impl ChildProcesses {
    /// Starts the guard, and the task that talks to it. This process becomes a subreaper, so that nothing escapes when the
    /// guard dies.
    ///
    /// # Errors
    /// See [`ChildrenError`].
    pub async fn launch(options: ChildOptions) -> Result<(Self, mpsc::Receiver<ChildEvent>), ChildrenError> {
        let (orders, received_orders) = mpsc::unbounded_channel();
        let (renewals, received_renewals) = mpsc::unbounded_channel();
        let (events, received_events) = mpsc::channel(WAITING_EVENTS);
        let (board, machine) = (options.board.clone(), options.machine.clone());
        let runs = driver::ChildDriver::launch(options, received_orders, received_renewals, events).await?;
        tokio::spawn(runs.run());
        Ok((Self { orders, renewals, board, machine }, received_events))
    }

    /// The status and the resource usage of the runs.
    pub fn board(&self) -> RunBoard {
        self.board.clone()
    }

    /// Stops everything, each run with at most this grace, then lets the guard go without an obituary. Returns when all is
    /// gone, the guard included. A guard that takes much longer than the grace hangs, and is killed with all that it runs.
    pub async fn shutdown(&self, grace: Duration) {
        let (reply, mut done) = oneshot::channel();
        self.order(ChildOrder::Shutdown { grace, reply });
        // Dropped where the guard was lost: then all is gone too.
        if tokio::time::timeout(grace + SHUTDOWN_PATIENCE, &mut done).await.is_err() {
            tracing::error!("the guard does not exit: killing it and all children on this node");
            self.order(ChildOrder::KillGuard);
            let _ = done.await;
        }
    }
}

impl Processes for ChildProcesses {
    fn now(&self) -> BootTime {
        self.machine.now()
    }

    fn hurry(&self) {
        self.board.ports.hurry();
    }

    fn order(&self, order: ChildOrder) {
        let queue = if matches!(order, ChildOrder::Renew(..)) { &self.renewals } else { &self.orders };
        // This fails only if the guard is lost, and then no child is left.
        _ = queue.send(order);
    }
}
