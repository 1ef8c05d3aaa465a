//! Starts, stops and watches the children of this node through the guard.
//!
//! ```text
//!   session ── start, stop, renew ──► Children ══ runs (one task) ══ guard ── reapers
//!   session ◄─ Started, Ready, Exited ───────────────┘   └── tasks of each run: output, checks, worker
//! ```
//!
//! The `session` module decides what runs and when. It queues an order here without waiting, and receives the result as
//! an event. `RunRules` decides the steps of each run.

mod board;
mod confining;
mod driver;
mod environment;
mod guard_link;
mod guard_loss;
mod guard_queue;
pub mod hidden_paths;
mod lasting_folders;
mod liveness;
mod machine;
pub mod marker;
mod network_check;
mod notify;
mod oom;
mod outside_folders;
mod own_addresses;
mod ports;
mod preparing;
mod private_folders;
mod probe;
mod proxy_header;
mod ready;
mod ready_outcome;
mod reloads;
mod run;
mod secret_files;
mod secrets;
mod setup;
mod subprocesses;
mod table;
mod traffic;
mod usage;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pando_node_guard::cgroups::Cgroups;
use pando_node_guard::messages::{LONGEST_LEAD, VoterAddress};
use pando_node_guard::{BootTime, GuardLock, OBITUARY_LIMIT};
use pando_node_host::disk::Disk;
use pando_node_host::handover::InheritedDescriptors;
use pando_node_telemetry::traces::Traces;
use pando_protocol::ids::NodeName;
use tokio::sync::{mpsc, watch};

pub use self::board::{RunBoard, RunFigures};
pub use self::confining::Confining;
pub use self::driver::{FreezeReply, FrozenChildren, SavedChildren};
pub(crate) use self::lasting_folders::LastingFolders;
pub use self::machine::{GuardProcess, Machine, SavedGuard, StartedRun, ThisMachine, Victims};
pub use self::notify::{MAX_EXTENSION, Notices};
pub use self::outside_folders::OutsideFolders;
pub use self::ports::{ChildConnection, PortBoard, PortNumbers};
pub use self::proxy_header::ClientAddresses;
pub use self::secret_files::SecretFiles;
pub use self::secrets::{CONNECTIONS_OF_A_RUN, KnownRun, SecretBoard};
pub use self::traffic::ConnectionTraffic;
use crate::files::NodeFiles;
use crate::{ChildEvent, ChildOrder, Processes};

/// The capacity of the channel that carries events about children, such as starts and exits, to the `session` module.
/// If it is full, further events wait in an unbounded queue at the sender. That queue stays small, because each run has
/// only a few events.
const WAITING_EVENTS: usize = 256;

/// The time that a shutdown may take beyond the grace period of the runs, before the node kills its guard. It allows
/// for process trees that die slowly, and for reading their last output.
const SHUTDOWN_MARGIN: Duration = Duration::from_secs(2);

/// The settings for [`ChildProcesses::launch`].
#[derive(Debug)]
pub struct ChildOptions {
    /// The name of the node.
    pub node: NodeName,
    /// The node's data folder. Children work in its subfolder `work/`, and their output is stored in `logs/`.
    pub data: PathBuf,
    /// The disk of the data folder.
    pub disk: Disk,
    /// The random id of the data folder, by which leftover processes are found. See [`pando_node_guard::mark`].
    pub mark: String,
    /// The held lock of the data folder. It is released when [`ChildProcesses::shutdown`] returns, or else when the
    /// process ends.
    pub lock: GuardLock,
    /// The program that becomes the guard if it is called with the argument `guard`. The default is the running
    /// program.
    pub program: PathBuf,
    /// The folder with the node's certificate and key, which the guard needs to report the node's death.
    pub identity: PathBuf,
    /// Provides the files that specs send along with their children. By default it has only the files that are already
    /// in the data folder.
    pub files: NodeFiles,
    /// The voters to which the guard reports the death of this node.
    pub voters: Vec<VoterAddress>,
    /// How long the guard tries to report the death of this node. The default is [`OBITUARY_LIMIT`].
    pub obituary_limit: Duration,
    /// The size at which a file of a child's log is rotated. The default is [`crate::logs::LOG_FILE_BYTES`].
    pub log_file_bytes: u64,
    /// The cgroups for the runs. By default there are none.
    pub cgroups: Cgroups,
    /// How the node confines its children. By default it hides nothing.
    pub confining: Arc<Confining>,
    /// The shared list from which the rest of the node reads the status of the runs.
    pub board: RunBoard,
    /// The name of the socket through which children send messages. By default there is none.
    pub node_socket: Option<String>,
    /// The destination for the traces of messages. By default tracing is off.
    pub traces: Traces,
    /// Supplies the clock for leases, and starts the guard. The default is the real machine, which a simulation
    /// replaces.
    pub machine: Arc<dyn Machine>,
    /// The guard and the runs of the previous program, after a handover.
    pub handed_over: Option<(SavedChildren, InheritedDescriptors)>,
}

impl ChildOptions {
    /// The default options. They list no voters, so the guard cannot report the node's death. Fails if the path of the
    /// running program is unknown.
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
            confining: Arc::default(),
            board: RunBoard::default(),
            obituary_limit: OBITUARY_LIMIT,
            log_file_bytes: crate::logs::LOG_FILE_BYTES,
            node_socket: None,
            traces: Traces::off(),
            machine: Arc::new(ThisMachine),
            handed_over: None,
        })
    }
}

/// The reason why [`ChildProcesses::launch`] or [`ChildProcesses::shutdown`] failed.
#[derive(Debug, thiserror::Error)]
pub enum ChildrenError {
    /// The guard could not be started.
    #[error("cannot start the guard {} guard", program.display())]
    Guard {
        /// The path of the guard's program.
        program: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The guard did not answer.
    #[error("the guard ended or did not answer within {0:?} of its start: look for its message on standard error")]
    Silent(Duration),
    /// The guard was lost during the shutdown, and the processes that it left could not be removed.
    #[error(
        "the guard is gone, and its children may still run: look for processes with PANDO_SESSION in their \
         environment, and kill them before you start this node again"
    )]
    Left,
    /// An operation of the runtime or of the operating system failed.
    #[error("cannot {what}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
}

/// A handle that starts and stops children. Its queue of orders is unbounded, but cannot grow far: each run causes only
/// a few orders, and a lease renewal replaces one that still waits for the guard.
///
/// If the last handle is dropped without [`ChildProcesses::shutdown`], the guard acts as if the node had died. It kills
/// all children and reports that death to the cluster.
#[derive(Debug, Clone)]
pub struct ChildProcesses {
    orders: mpsc::UnboundedSender<ChildOrder>,
    /// A separate queue for lease renewals and fences, so that they overtake other orders. Behind thousands of starts, a renewal
    /// could wait until the lease has run out.
    renewals: mpsc::UnboundedSender<ChildOrder>,
    /// Whether the guard and all runs have ended. The channel closes when the task that talks to the guard ends.
    all_gone: watch::Receiver<bool>,
    board: RunBoard,
    machine: Arc<dyn Machine>,
    /// A guard of release 0.10 starts each program at once.
    has_old_guard: bool,
}

impl ChildProcesses {
    /// Starts the guard, and the task that talks to it. This process becomes a subreaper, so that no process escapes if
    /// the guard dies.
    pub async fn launch(options: ChildOptions) -> Result<(Self, mpsc::Receiver<ChildEvent>), ChildrenError> {
        let (orders, received_orders) = mpsc::unbounded_channel();
        let (renewals, received_renewals) = mpsc::unbounded_channel();
        let (events, received_events) = mpsc::channel(WAITING_EVENTS);
        let board = options.board.clone();
        let machine = options.machine.clone();
        let has_old_guard = options.confining.has_old_guard;
        let runs = driver::ChildDriver::launch(options, received_orders, received_renewals, events).await?;
        let (report_end, all_gone) = watch::channel(false);
        tokio::spawn(async move { report_end.send(runs.run().await) });
        Ok((
            Self {
                orders,
                renewals,
                all_gone,
                board,
                machine,
                has_old_guard,
            },
            received_events,
        ))
    }

    /// The status and the resource usage of the runs.
    pub fn board(&self) -> RunBoard {
        self.board.clone()
    }

    /// Stops all runs, each with at most this grace period, and then ends the guard, which reports no death to the
    /// cluster. Returns when the runs and the guard are gone. If that takes much longer than the grace period, this
    /// kills the guard and all its runs. It fails if some of their processes may be left.
    pub async fn shutdown(&self, grace: Duration) -> Result<(), ChildrenError> {
        // The order has no reply. If it is sent while the queue closes, it may stay there, and the reply would never come.
        self.order(ChildOrder::Shutdown { grace });
        let mut all_gone = self.all_gone.clone();
        let mut ended = std::pin::pin!(async { all_gone.wait_for(|gone| *gone).await.is_ok() });
        let is_clean = match tokio::time::timeout(grace + SHUTDOWN_MARGIN, &mut ended).await {
            Ok(is_clean) => is_clean,
            Err(_) => {
                tracing::error!("the guard does not exit: killing it and all children on this node");
                self.order(ChildOrder::KillGuard);
                ended.await
            }
        };
        if is_clean { Ok(()) } else { Err(ChildrenError::Left) }
    }
}

impl Processes for ChildProcesses {
    fn now(&self) -> BootTime {
        self.machine.now()
    }

    fn lead(&self) -> Duration {
        if self.has_old_guard {
            Duration::ZERO
        } else {
            LONGEST_LEAD
        }
    }

    fn hurry(&self) {
        self.board.ports.hurry();
    }

    fn order(&self, order: ChildOrder) {
        let queue = if matches!(order, ChildOrder::Renew(..) | ChildOrder::Fence(_)) {
            &self.renewals
        } else {
            &self.orders
        };
        // Ignore a failed send. It means that the guard has died and all children were killed, so the order has nothing
        // to act on.
        _ = queue.send(order);
    }
}
