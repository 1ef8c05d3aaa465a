//! The spec of a tree: how to run, probe, place, restart and stop its children. See `docs/spec.md`.
//!
//! Values are valid by type where a type can say it, and by [`TreeSpec::check`] where it takes the whole. Reading files
//! is the work of `spec_file` (feature `spec-files`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::files::ChildFile;
use self::job::JobSpec;
use self::on_demand::OnDemand;
use crate::types::checksum::Checksum;
use crate::types::codec::table as added;
use crate::types::ids::{ChildId, Path, TreeName};
use crate::types::package::{Image, Package};

mod budget;
mod check;
mod clients;
mod cycles;
mod disconnect;
pub(crate) mod files;
mod flat;
mod health;
pub(crate) mod job;
mod label;
mod limits;
pub(crate) mod mailbox;
pub(crate) mod on_demand;
mod policies;
mod ports;
mod schedule;
pub(crate) mod warnings;

pub use check::SpecMistake;
#[cfg(all(feature = "json", feature = "spec-files"))]
pub(crate) use check::Written;
pub use clients::{IpNetwork, MAX_NETWORKS, ProxyProtocol};
pub use cycles::find_cycle;
pub use disconnect::{MIN_STOP_AFTER, OnDisconnect};
pub use health::{CheckHeaders, CheckOptions, LivenessCheck, LivenessSpec, NetworkCheck, ReadyOptions, Recheck};
pub use label::Label;
pub use limits::{Enforcement, NodeAbilities, ResourceLimits, RunAs};
pub use mailbox::{Attempts, MailboxSpec};
pub use policies::{MAX_DEPENDENCIES, MAX_EXTRA, Otherwise, TreePolicies, UpdatePolicy, WhenSpent};
pub use ports::{MAX_PORTS, MAX_SERVICES, NamedPort, PLAIN_PORT, ServiceSpec};
pub use schedule::{MAX_SCHEDULES, Missed, ScheduleSpec};

pub use crate::types::signal::Signal;

/// Most children and supervisors in one tree.
pub const MAX_MEMBERS: usize = 10_000;
/// Most bytes of a child's command, arguments and environment together (they travel in one local datagram).
pub const MAX_COMMAND_BYTES: usize = 64 << 10;
/// The least base of a backoff: a tight restart loop cannot be configured.
pub const MIN_BACKOFF: Duration = Duration::from_millis(10);
/// The most that `max_restarts` can be: each one in the window is kept with its cause.
pub const MAX_MAX_RESTARTS: u32 = 1_000;
/// The most that any time in a spec can be: a year. With it, sums with cluster time cannot overflow.
pub const MAX_TIME: Duration = Duration::from_secs(365 * 86_400);
/// The most that the cap of a backoff can be: a day. A child that waits longer is forgotten, not restarted.
pub const MAX_BACKOFF: Duration = Duration::from_secs(86_400);
/// The most that the factor of a backoff can be.
pub const MAX_FACTOR: u32 = 100;
/// The most percent of a delay that jitter can take: the rest keeps the loop from being tight.
pub const MAX_JITTER: u8 = 90;

/// The most that `max_attempts`, `suspect_after` and `max_node_losses` can be.
pub const MAX_ATTEMPTS: u32 = 1_000;
/// The values of a child's `max_node_losses`. It takes two losses to suspect a child, and two more in trials.
pub const NODE_LOSSES: std::ops::RangeInclusive<u32> = 4..=20;
/// The most that `prefetch` can be.
pub const MAX_PREFETCH: u32 = 10_000;
/// The most that `max_messages` can be.
pub const MAX_MESSAGES: u32 = 10_000_000;

const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// One application: a named root supervisor and all below it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "flat::FlatTree", into = "flat::FlatTree")]
pub struct TreeSpec {
    /// The name of the tree; its root is `/name`.
    pub name: TreeName,
    /// The root supervisor.
    pub root: SupervisorSpec,
    /// The keys that cover a member and everything below it.
    pub policies: TreePolicies,
}

impl TreeSpec {
    /// A tree without policies.
    pub fn new(name: TreeName, root: SupervisorSpec) -> Self {
        Self { name, root, policies: TreePolicies::default() }
    }

    /// All children at any depth, in tree order. A pool counts as one child.
    pub fn children(&self) -> Vec<(Path, &ChildSpec)> {
        fn add<'s>(at: &Path, spec: &'s SupervisorSpec, found: &mut Vec<(Path, &'s ChildSpec)>) {
            for child in &spec.children {
                let path = at.child(&child.id);
                found.push((path.clone(), child));
                if let Work::Supervisor(below) = &child.work {
                    add(&path, below, found);
                }
            }
        }
        let mut found = Vec::new();
        add(&Path::root(&self.name), &self.root, &mut found);
        found
    }
}

/// An inner node of a tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SupervisorSpec {
    /// What else restarts when one child does. Default `one_for_one`.
    pub strategy: Strategy,
    /// The restart budget that all its children share. Default 5 within 10 s.
    pub intensity: Intensity,
    /// Whether the end of significant children ends the supervisor. Default `never`.
    pub auto_shutdown: AutoShutdown,
    /// Whether everything below it runs on one node and moves as one. Default true for the group strategies, else false.
    pub colocate: bool,
    /// Its children, in start order. At least one.
    pub children: Vec<ChildSpec>,
}

/// A child of a supervisor: a process, or a supervisor below it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChildSpec {
    /// Its name under its supervisor.
    pub id: ChildId,
    /// When it is restarted. Default permanent.
    pub restart: Restart,
    /// How long its restarts wait.
    pub backoff: Backoff,
    /// Whether its end counts for the supervisor's `auto_shutdown`. Default false.
    pub significant: bool,
    /// What it is.
    pub work: Work,
}

/// What a child is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Work {
    /// A leaf: an operating system process.
    Process(Arc<ProcessSpec>),
    /// Equal processes under a supervisor of their own.
    Pool(Pool),
    /// An inner node.
    Supervisor(SupervisorSpec),
}

/// Equal processes, `0` to `count - 1`, with one budget and, where they have one, one mailbox. What else its [`ChildSpec`] says
/// holds for each of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// How many; at least 1. A [template](ChildSpec::template) begins without children, and may have this many.
    pub count: u32,
    /// The restart budget that they share. Default 5 within 10 s.
    pub intensity: Intensity,
    /// How to run each of them.
    pub process: Arc<ProcessSpec>,
}

/// How to run, probe, place and stop a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessSpec {
    /// What to run. No shell is involved.
    pub command: Command,
    /// Added to the child's environment; wins over what Pando sets, except its own `PANDO_` variables.
    pub env: BTreeMap<String, String>,
    /// The working folder. `None`: a folder of the child's own in the node's data. Relative: below that folder.
    pub cwd: Option<String>,
    /// How long it may take to stop. Default 5 s.
    pub shutdown: Shutdown,
    /// The signal that asks it to stop. Default SIGTERM.
    pub stop_signal: Signal,
    /// Exit codes that end a run normally. Default only 0.
    pub normal_exit: BTreeSet<u8>,
    /// Its own restart account; when spent, it is one crash on its supervisor's. `None`: the supervisor's counts.
    pub intensity: Option<Intensity>,
    /// Its share of a node's capacity, at least 1. Default 1.
    pub slots: u32,
    /// How it is known to be ready.
    pub ready: Ready,
    /// Where it may and should run.
    pub place: Place,
    /// Exceptions by exit code or signal; the first that matches decides.
    pub on_exit: Vec<ExitRule>,
    /// What becomes of a run whose node falls silent. Default stop.
    pub on_disconnect: OnDisconnect,
    /// What it is fed from. `None`: it is no worker.
    pub mailbox: Option<MailboxSpec>,
    /// How it is checked once it is ready. `None`: it counts as alive while it runs.
    #[serde(default, with = "added::AliveKey")]
    pub alive: Option<Box<LivenessSpec>>,
    /// The value of `$PORT`. A worker of a pool adds its index.
    #[serde(default, with = "added::PortKey")]
    pub port: Option<u16>,
    /// Its named ports, in order of name.
    #[serde(default, with = "added::PortsKey")]
    pub ports: Box<[NamedPort]>,
    /// The address at which every node accepts connections for it.
    #[serde(default, with = "added::ServiceKey")]
    pub service: Option<Box<ServiceSpec>>,
    /// The networks from which its service takes clients. An empty list allows all clients.
    #[serde(default, with = "added::AllowKey")]
    pub allowed_clients: Box<[IpNetwork]>,
    /// Set if each connection through its service begins with a header of the PROXY protocol.
    #[serde(default, with = "added::ProxyProtocolKey")]
    pub proxy_protocol: Option<ProxyProtocol>,
    /// Further keys of `ready` and `alive`; `None` if it has none of them.
    #[serde(default, with = "added::CheckOptionKeys")]
    pub check_options: Option<Box<CheckOptions>>,
    /// Whether it is a task whose client feeds its input and takes its output, through [`crate::task_streams`].
    #[serde(default, with = "added::AttachedTask")]
    pub is_attached: bool,
    /// The signal for `pando reload`. `None`: SIGHUP, but only if the process handles it.
    #[serde(default, with = "added::ReloadSignal")]
    pub reload_signal: Option<Signal>,
    /// Its resource limits; `None` if it has none.
    #[serde(default, with = "added::LimitKeys")]
    pub limits: Option<Box<ResourceLimits>>,
    /// Its user and group. `None`: those of the node.
    #[serde(default, with = "added::RunAsKeys")]
    pub run_as: Option<Box<RunAs>>,
    /// Set if it starts on request.
    #[serde(default, with = "added::OnDemandKeys")]
    pub on_demand: Option<Box<OnDemand>>,
    /// Its umask. `None`: that of the node.
    #[serde(default, with = "added::UmaskKey")]
    pub umask: Option<u16>,
    /// Environment variables, each with the file on the node that holds its value.
    #[serde(default, with = "added::EnvFiles")]
    pub env_files: BTreeMap<String, String>,
    /// Whether standard error goes into the pipe of standard output, which keeps their order. Default false.
    #[serde(default, with = "added::RedirectStderr")]
    pub redirect_stderr: bool,
    /// The files that are copied into its own folder before it starts.
    #[serde(default, with = "added::Files")]
    pub files: Box<[ChildFile]>,
    /// The node losses in a row after which it can be quarantined. `None` means 7.
    #[serde(default, with = "added::MaxNodeLosses")]
    pub max_node_losses: Option<Attempts>,
    /// The child's `restart` and `backoff`, by which a node that is cut off restarts it. The cluster fills this in when it sends
    /// a run with `on_disconnect = "continue"` to its node. It has no meaning in a tree.
    #[serde(default, with = "added::LocalRestarts")]
    pub local_restarts: Option<Box<(Restart, Backoff)>>,
    /// Set if it runs to its end, once or on a schedule.
    #[serde(default, with = "added::JobKeys")]
    pub job: Option<Box<JobSpec>>,
    /// Further mailboxes to which it may send. A path also stands for all mailboxes below it.
    #[serde(default, with = "added::SendsToKey")]
    pub sends_to: BTreeSet<Path>,
    /// Whether it is the process of a template that has one child on each node that can take it.
    #[serde(default, with = "added::EveryNode")]
    pub on_every_node: bool,
    /// Files on the node with many variables each. A later file wins, and `env` wins over all.
    #[serde(default, with = "added::VariableFiles")]
    pub variable_files: Box<[String]>,
    /// The large files, folders and archives that are unpacked into its own folder, before `files` are copied.
    #[serde(default, with = "added::Packages")]
    pub packages: Box<[Package]>,
    /// The paths of those `files` whose change sends `reload_signal` instead of restarting the process.
    #[serde(default, with = "added::ReloadedFiles")]
    pub reloaded_files: BTreeSet<String>,
    /// The headers with which nodes download a file, by its checksum.
    #[serde(default, with = "added::DownloadHeaders")]
    pub download_headers: BTreeMap<Checksum, CheckHeaders>,
    /// Set if it runs in a container. An empty `command` then stands for that of the image.
    #[serde(default, with = "added::ImageKey")]
    pub image: Option<Box<Image>>,
}

/// A program and its arguments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The program: a path, or a name that is looked up in the child's PATH. Not empty.
    pub program: String,
    /// Its arguments, without the program's own name.
    pub args: Vec<String>,
}

/// What else restarts when one child does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Strategy {
    /// Only the child that failed. Children start in parallel.
    OneForOne,
    /// All children, as a group: stopped in reverse order, then started in order, each after the one before is ready.
    OneForAll,
    /// The child that failed and all after it, as a group.
    RestForOne,
}

impl Strategy {
    /// The positions, in start order, of the children that restart if the child at position `ended` does.
    pub fn restarts_with(self, ended: usize) -> std::ops::RangeInclusive<usize> {
        match self {
            Self::OneForOne => ended..=ended,
            Self::OneForAll => 0..=usize::MAX,
            Self::RestForOne => ended..=usize::MAX,
        }
    }

    /// Whether the children stand and fall together: both strategies but `one_for_one`.
    pub fn is_group(self) -> bool {
        match self {
            Self::OneForOne => false,
            Self::OneForAll | Self::RestForOne => true,
        }
    }
}

/// When a child is restarted, as in OTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Restart {
    /// Always.
    Permanent,
    /// Unless its run ended normally.
    Transient,
    /// Never.
    Temporary,
}

/// Whether the end of significant children ends their supervisor, as in OTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AutoShutdown {
    /// It does not.
    Never,
    /// The first that ends does.
    AnySignificant,
    /// The last that ends does.
    AllSignificant,
}

/// A restart budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Intensity {
    /// At most `max_restarts` within `within`; one crash more escalates. A crash counts while `now - then < within`.
    Limited {
        /// 0 to [`MAX_MAX_RESTARTS`]; 0 means that the first crash escalates.
        max_restarts: u32,
        /// The length of the window in cluster time, above zero.
        within: Duration,
    },
    /// Never escalates. Must be said.
    Unlimited,
}

/// The delay before a restart: `min(cap, base * factor^n)`, less up to `jitter` percent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// The first delay; at least [`MIN_BACKOFF`]. Default 50 ms.
    pub base: Duration,
    /// The largest delay; at least `base`. Default 1 s.
    pub cap: Duration,
    /// 1 to 100. Default 2.
    pub factor: u32,
    /// Percent by which a delay may be shortened at random, 0 to 90. Default 50.
    pub jitter: u8,
    /// A run that was healthy this long returns the delay to `base`. Default 5 s.
    pub reset_after: Duration,
}

/// How a process is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shutdown {
    /// The stop signal, then SIGKILL after this long.
    Grace(Duration),
    /// SIGKILL at once.
    BrutalKill,
    /// The stop signal, then waits for ever.
    Infinity,
}

/// How a process is known to be ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ready {
    /// Once it has started.
    Started,
    /// When this command first exits 0; run again and again, one at a time.
    Exec {
        /// The probe.
        command: Command,
        /// Not ready after this long since the start: killed as unhealthy. Default 10 s.
        within: Duration,
        /// Pause between two probes. Default 200 ms.
        interval: Duration,
    },
    /// When it sends `READY=1` to the socket in `$NOTIFY_SOCKET`.
    Notify {
        /// Not ready after this long since the start: killed as unhealthy. Default 10 s.
        within: Duration,
    },
    /// When an HTTP request or a TCP connection first succeeds.
    Network {
        /// The probe. It is an added field, so that this variant never reaches a program that cannot read it.
        #[serde(default, with = "added::ReadyNetwork")]
        check: Box<NetworkCheck>,
        /// Not ready after this long since the start: killed as unhealthy. Default 10 s.
        within: Duration,
        /// Pause between two probes. Default 200 ms.
        interval: Duration,
    },
}

/// Where a process may and should run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// Labels a node must have.
    pub require: BTreeSet<Label>,
    /// Labels a node should have; more matches win.
    pub prefer: BTreeSet<Label>,
    /// The key of a label over whose values siblings with the same key are spread.
    pub spread: Option<String>,
}

/// An exception to how an ending is treated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitRule {
    /// Which endings.
    pub when: ExitMatch,
    /// What to do.
    pub action: ExitAction,
}

/// Which endings an [`ExitRule`] is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExitMatch {
    /// The process exited with this code.
    Code(u8),
    /// The process was ended by this signal.
    Signal(Signal),
}

/// What an [`ExitRule`] does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExitAction {
    /// Treat the ending as normal.
    Ignore,
    /// Restart the child whatever its restart type, charged like a crash.
    Restart,
    /// Leave the child down until `start`, or until its supervisor restarts. Nobody pays.
    Stop,
    /// Escalate at once, as if the supervisor's budget were spent.
    Escalate,
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.program)?;
        self.args.iter().try_for_each(|arg| write!(f, " {arg}"))
    }
}

impl Default for Intensity {
    fn default() -> Self {
        Self::Limited { max_restarts: 5, within: Duration::from_secs(10) }
    }
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            base: Duration::from_millis(50),
            cap: Duration::from_secs(1),
            factor: 2,
            jitter: 50,
            reset_after: Duration::from_secs(5),
        }
    }
}

/// The setting that gives a process more time is the greater one.
impl Ord for Shutdown {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        let time = |shutdown: &Self| match *shutdown {
            Self::BrutalKill => (0, Duration::ZERO),
            Self::Grace(grace) => (1, grace),
            Self::Infinity => (2, Duration::ZERO),
        };
        time(self).cmp(&time(other))
    }
}

impl PartialOrd for Shutdown {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Default for Shutdown {
    fn default() -> Self {
        Self::Grace(Duration::from_secs(5))
    }
}

impl ProcessSpec {
    /// A process with every default.
    pub fn new(command: Command) -> Self {
        Self {
            command,
            env: BTreeMap::new(),
            cwd: None,
            shutdown: Shutdown::default(),
            stop_signal: Signal::TERM,
            normal_exit: BTreeSet::from([0]),
            intensity: None,
            slots: 1,
            ready: Ready::Started,
            place: Place::default(),
            on_exit: Vec::new(),
            on_disconnect: OnDisconnect::Stop,
            mailbox: None,
            files: Box::default(),
            max_node_losses: None,
            local_restarts: None,
            job: None,
            sends_to: BTreeSet::new(),
            on_every_node: false,
            variable_files: Box::default(),
            packages: Box::default(),
            reloaded_files: BTreeSet::new(),
            download_headers: BTreeMap::new(),
            image: None,
            alive: None,
            port: None,
            ports: Box::default(),
            service: None,
            allowed_clients: Box::default(),
            proxy_protocol: None,
            check_options: None,
            is_attached: false,
            reload_signal: None,
            limits: None,
            run_as: None,
            on_demand: None,
            umask: None,
            env_files: BTreeMap::new(),
            redirect_stderr: false,
        }
    }
}

impl ChildSpec {
    /// The supervisor that a pool is: each of its processes as a child by its index. `None` for a child that is no pool.
    /// A template has no children here.
    pub fn as_supervisor(&self) -> Option<SupervisorSpec> {
        let Work::Pool(pool) = &self.work else { return None };
        self.with_workers((0..self.template().map_or(pool.count, |_| 0)).map(ChildId::index))
    }

    /// The same with workers of these names.
    pub fn with_workers(&self, names: impl IntoIterator<Item = ChildId>) -> Option<SupervisorSpec> {
        let Work::Pool(Pool { count: _, intensity, process }) = &self.work else { return None };
        let worker = |id| ChildSpec {
            id,
            restart: self.restart,
            backoff: self.backoff,
            significant: false,
            work: Work::Process(process.clone()),
        };
        Some(SupervisorSpec {
            strategy: Strategy::OneForOne,
            intensity: *intensity,
            auto_shutdown: AutoShutdown::Never,
            colocate: false,
            children: names.into_iter().map(worker).collect(),
        })
    }
}

impl Backoff {
    /// The longest that the `n`-th delay (from 0) can be: no jitter.
    pub fn longest(&self, n: u32) -> Duration {
        let mut delay = self.base;
        for _ in 0..n {
            if delay >= self.cap || self.factor == 1 {
                break;
            }
            delay = delay.saturating_mul(self.factor);
        }
        delay.min(self.cap)
    }

    /// The shortest that the `n`-th delay (from 0) can be: full jitter.
    pub fn shortest(&self, n: u32) -> Duration {
        // In u128, because a delay that nobody has checked yet may be as long as a `Duration` can be.
        let nanos = self.longest(n).as_nanos() * u128::from(100 - self.jitter.min(100)) / 100;
        let seconds = u64::try_from(nanos / NANOS_PER_SECOND).unwrap_or(u64::MAX);
        Duration::new(seconds, u32::try_from(nanos % NANOS_PER_SECOND).unwrap_or_default())
    }

    /// Whether the `n`-th delay (from 0) stands at the cap.
    pub fn is_at_cap(&self, n: u32) -> bool {
        self.longest(n) == self.cap
    }
}
