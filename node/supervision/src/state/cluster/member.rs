//! Supervisors and children: what they are, what they do, and how their runs ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::added;
use pando_protocol::cause::{CauseChain, CauseClass, ExitKind};
use pando_protocol::ids::{ChildId, Incarnation, NodeName, Path, SessionId};
use pando_protocol::spec::{AutoShutdown, Backoff, Intensity, ProcessSpec, Restart, Shutdown, Signal, Strategy};
use serde::{Deserialize, Serialize};

use super::{Children, CutOffCopy, FailingCheck, JobState, PoolRecovery, RunOutage, RunPlan, Tail};
use crate::state::dependency_waits::DependencyStage;
use crate::state::intensity::{Rate, Window};
use crate::state::suspicion::LossEvidence;

/// A supervisor or child.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// When it is restarted.
    pub restart: Restart,
    /// How its restarts are delayed.
    pub backoff: Backoff,
    /// Whether its end counts for its supervisor's `auto_shutdown`.
    pub significant: bool,
    /// Whether an operator keeps it down.
    pub hold: Hold,
    /// Taken out of the spec: forgotten once it is down.
    pub removed: bool,
    /// How many restarts in a row were delayed without a healthy run between: the exponent of the next delay.
    pub delays: u32,
    /// Endings in a row with the delay at its cap.
    pub at_cap: u32,
    /// Endings in a row that nobody paid for and that neither an operator nor a lost node caused.
    pub unpaid: u32,
    /// Charged restarts since it was added, by the class of the ending that led to them.
    pub restarts: BTreeMap<CauseClass, u64>,
    /// Its recent restarts after crashes, whoever paid for them.
    pub rate: Rate,
    /// How its runs ended, folded, the oldest first.
    pub history: Vec<Arc<HistoryEntry>>,
    /// Nodes that were lost while it ran there.
    pub node_losses: BTreeMap<NodeName, u64>,
    /// How often its runs ended, by class of cause; of a supervisor: how often it escalated.
    pub endings: BTreeMap<CauseClass, u64>,
    /// What it is.
    pub body: Body,
    /// Its part in the change from an old spec to a new one.
    #[serde(default, with = "added::Handover")]
    pub handover: Option<Handover>,
    /// How often its runs ended, in more detail than `endings`.
    #[serde(default, with = "added::Exits")]
    pub exits: BTreeMap<ExitKind, u64>,
    /// The evidence that it takes nodes down.
    #[serde(default, with = "added::FatalRuns")]
    pub fatal_runs: Option<Arc<LossEvidence>>,
    /// The restarts that no budget paid for, by the class of the ending that led to them.
    #[serde(default, with = "added::FreeRestarts")]
    pub free_restarts: BTreeMap<CauseClass, u64>,
    /// The author of the last request that stopped, quarantined or restarted it.
    #[serde(default, with = "added::MemberOperator")]
    pub operator: Option<Arc<str>>,
}

/// The part of a member in the change from an old spec to a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Handover {
    /// It was added, and stays down until all removed members of its tree have ended.
    Postponed,
    /// It turns from a process into a pool, or back. It counts as removed until it is down.
    Converting,
}

/// Whether an operator keeps a member down. It is stored as two flags: stopped, and quarantined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(bool, bool)", into = "(bool, bool)")]
pub enum Hold {
    /// It may run.
    None,
    /// It stays down until an operator starts it.
    Stopped,
    /// It is stopped, and marked as dangerous to start.
    Quarantined,
    /// It may run. No rule sets this, but the format can store the second flag alone.
    Lifted,
}

impl From<(bool, bool)> for Hold {
    fn from(flags: (bool, bool)) -> Self {
        match flags {
            (false, false) => Self::None,
            (true, false) => Self::Stopped,
            (true, true) => Self::Quarantined,
            (false, true) => Self::Lifted,
        }
    }
}

impl From<Hold> for (bool, bool) {
    fn from(hold: Hold) -> Self {
        (matches!(hold, Hold::Stopped | Hold::Quarantined), matches!(hold, Hold::Quarantined | Hold::Lifted))
    }
}

/// What a member is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// A leaf.
    Process(Process),
    /// An inner node.
    Supervisor(Supervisor),
}

/// A leaf.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// How to run it.
    pub spec: Arc<ProcessSpec>,
    /// The crashes that count against its own account; unused without one.
    pub window: Window,
    /// Nodes on which its start failed.
    pub refusals: BTreeMap<NodeName, Refusal>,
    /// Nodes that refused it since it was last started: tried last, and each at the node's charge only once.
    pub refused_by: BTreeSet<NodeName>,
    /// Room that is kept for its next run, while its group starts in order or it is moved.
    pub reservation: Option<Reservation>,
    /// What it does.
    pub phase: ProcessPhase,
    /// Its runs and results, if it is a job.
    #[serde(default, with = "added::JobProgress")]
    pub job: Option<Box<JobState>>,
    /// The jobs in its `after` that had succeeded when this version of it started. Its restarts do not wait for them.
    #[serde(default, with = "added::PassedJobs")]
    pub passed_jobs: BTreeSet<Path>,
    /// Whether it is a worker that its pool has only for the time of planned work.
    #[serde(default, with = "added::SpareWorker")]
    pub is_spare: bool,
}

/// Room on a node, kept for a child that has no run there yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// Where.
    pub node: NodeName,
    /// Under which session of that node.
    pub session: SessionId,
    /// How much of it.
    pub slots: u32,
}

/// A node's failure to start a child.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// How often, halved every 60 s since `at` when it is read.
    pub count: u32,
    /// When it last happened.
    pub at: Duration,
    /// What the node said.
    pub why: String,
    /// The time from the first failure to `at`.
    #[serde(default, with = "added::FailingFor")]
    pub failing_for: Duration,
}

/// What a leaf does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProcessPhase {
    /// Nothing runs and nothing will by itself.
    Down(DownReason),
    /// It should run and has no place.
    Pending(Pending),
    /// It counts as running, reported or not, until the run is ended.
    Assigned(Run),
}

/// A child, or the next generation of a group, that should run and has no place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// Its place in the queue.
    pub order: u64,
    /// Not placed before this time.
    pub not_before: Duration,
    /// Why no node was found when it was last tried; `None` before the first try.
    pub waits_for: Option<String>,
    /// The lost run of this child that may still be running.
    #[serde(default, with = "added::PendingCopy")]
    pub cut_off: Option<Box<CutOffCopy>>,
}

/// One incarnation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// Its number.
    pub incarnation: Incarnation,
    /// Where.
    pub node: NodeName,
    /// Under which session of that node.
    pub session: SessionId,
    /// The run before it on the same node and session, from whose exit `delay` counts.
    pub after: Option<Incarnation>,
    /// How long the runner waits before it starts it.
    pub delay: Duration,
    /// The room that it takes of its node, whatever its spec says by now.
    pub slots: u32,
    /// When it was assigned.
    pub since: Duration,
    /// How far it is.
    pub stage: Stage,
    /// Set while it fails its liveness check.
    #[serde(default, with = "added::RunFailing")]
    pub failing: Option<Box<FailingCheck>>,
    /// Set while it fails the readiness check that `ready.every` repeats. That never stops it.
    #[serde(default, with = "added::RunUnready")]
    pub unready: Option<Box<FailingCheck>>,
    /// Why it should end; `None` while it should run.
    pub stopping: Option<StopReason>,
    /// Whether it outlives the lease of its node (`on_disconnect` is not `"stop"`), whatever its spec says by now.
    pub survives_disconnect: bool,
    /// Whether it waits for a dependency.
    #[serde(default, with = "added::RunGate")]
    pub dependency_stage: DependencyStage,
    /// How to stop it, if a new spec has changed that since its start.
    #[serde(default, with = "added::RunStop")]
    pub stop: Option<(Signal, Shutdown)>,
    /// Set if it was assigned with `on_disconnect = "continue"` or with `stop_after`.
    #[serde(default, with = "added::RunOutage")]
    pub outage: Option<Box<RunOutage>>,
    /// Set while it waits for a planned stop.
    #[serde(default, with = "added::RunPlan")]
    pub plan: Option<Box<RunPlan>>,
}

/// How far a run is, as reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Not reported yet.
    Assigned,
    /// Started.
    Started {
        /// The process.
        pid: u32,
        /// When the report was applied.
        at: Duration,
    },
    /// Ready.
    Ready {
        /// The process.
        pid: u32,
        /// When the report of the start was applied.
        at: Duration,
    },
}

/// Why a run that is up is being ended. Nobody pays for any of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopReason {
    /// `pando stop`.
    Operator,
    /// `pando restart`.
    Restart,
    /// Its spec changed.
    Update,
    /// It was taken out of its tree, or the tree was deleted.
    Removed,
    /// Its supervisor stops.
    Supervisor,
    /// Its node goes.
    Shutdown,
    /// Another member of its group ended, and the strategy takes it down too.
    Group,
    /// Its node is drained, and a place on another is kept for it.
    Drain,
    /// What it stays together with has no room there, and a place on another node is kept for each of them.
    Move,
    /// Its node was cut off for longer than `stop_after`. Since version 7 of the rules.
    Disconnect,
    /// It is a job, and has run for longer than its `timeout`. Since version 7 of the rules.
    Timeout,
    /// An operator has asked to move it, and a place on another node is kept for it. Since version 7 of the rules.
    Rebalance,
}

/// Why something is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DownReason {
    /// Its supervisor is not up.
    Supervisor,
    /// An operator stopped it.
    Held,
    /// It ended and is not to be restarted.
    Finished,
    /// A rule of `on_exit` stopped it.
    Rule,
    /// It has spent its budget or is a job that has failed, and its siblings keep running. Since version 5 of the rules.
    Failed,
}

/// An inner node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supervisor {
    /// What else restarts when a child does.
    pub strategy: Strategy,
    /// Its budget.
    pub intensity: Intensity,
    /// Whether the end of significant children ends it.
    pub auto_shutdown: AutoShutdown,
    /// Whether everything below it runs on one node.
    pub colocate: bool,
    /// Whether its children are the workers of a pool.
    pub is_pool: bool,
    /// The most children that it may have, if it is a template.
    #[serde(default, with = "added::MaxChildren")]
    pub max_children: Option<u32>,
    /// Set while workers of this pool fail their liveness check.
    #[serde(default, with = "added::PoolRecovering")]
    pub recovery: Option<Box<PoolRecovery>>,
    /// Until this time, no further worker of this pool restarts or moves for planned work.
    #[serde(default, with = "added::PoolRest")]
    pub rests_until: Option<Duration>,
    /// Its children in start order; those being removed last.
    pub children: Children,
    /// The crashes that count against its budget.
    pub window: Window,
    /// What it does.
    pub phase: SupervisorPhase,
}

/// What an inner node does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SupervisorPhase {
    /// Nothing below runs, and nothing will by itself.
    Down(DownReason),
    /// It failed and is restarted at `until`.
    Delayed {
        /// When.
        until: Duration,
    },
    /// It keeps its children running.
    Up {
        /// Since when.
        since: Duration,
        /// What it does with them together.
        group: Group,
    },
    /// It stops its children, the last started first.
    Stopping {
        /// How long it was up before it began to stop.
        was_up: Duration,
        /// What then.
        then: Then,
    },
    /// A root whose budget is spent: waits for an operator.
    Failed(Arc<CauseChain>),
}

/// What a supervisor that is up does with its children together, as the strategies `one_for_all` and `rest_for_one` ask.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Group {
    /// Nothing: each child is on its own.
    Settled,
    /// Children are taken down, the last started first. Once all of them have ended the next generation may start.
    TakingDown {
        /// The first of them in start order; all after it too.
        from: ChildId,
        /// The next generation does not start before this time.
        not_before: Duration,
        /// Whether a budget paid for this restart. It is paid for at most once, whatever else ends meanwhile.
        charged: bool,
    },
    /// They are down, and the next generation waits: for its delay, or for places for all of it.
    Pending {
        /// For what, and since when.
        pending: Pending,
        /// As of the restart that took them down: it is under way until the next generation begins.
        charged: bool,
    },
    /// Children start in order, each after the one before is ready.
    Starting,
}

/// What follows once all children of a supervisor have stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Then {
    /// It fails, and its own supervisor decides.
    Fail(Arc<CauseChain>),
    /// It ended with its significant children, and its own supervisor decides.
    End(Arc<CauseChain>),
    /// It starts again, with a fresh budget.
    Restart,
    /// It stays down.
    Down(DownReason),
}

/// Equal endings, folded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// The last of them, outermost level first.
    pub cause: Arc<CauseChain>,
    /// Whether a budget paid.
    pub charged: bool,
    /// Who paid, or why nobody did.
    pub payer: String,
    /// What was decided.
    pub decision: String,
    /// How many.
    pub count: u64,
    /// Wall-clock time of the first, in milliseconds since the Unix epoch.
    pub first: u64,
    /// Wall-clock time of the last.
    pub last: u64,
    /// For an escalation, the newest crashes in the window before the last.
    pub earlier: Vec<Arc<CauseChain>>,
}

impl Process {
    /// Whether it has ended for good by itself.
    pub fn has_finished(&self) -> bool {
        matches!(self.phase, ProcessPhase::Down(DownReason::Finished))
    }

    /// Whether nothing of it runs, or will by itself.
    pub fn is_down(&self) -> bool {
        matches!(self.phase, ProcessPhase::Down(_))
    }
}

impl Run {
    /// Whether it waits for a dependency. Its runner then knows nothing about it.
    pub fn awaits_dependency(&self) -> bool {
        self.dependency_stage == DependencyStage::Waiting && self.stopping.is_none()
    }
}

impl Supervisor {
    /// Whether it keeps its children running.
    pub fn is_up(&self) -> bool {
        matches!(self.phase, SupervisorPhase::Up { .. })
    }

    /// What it does with its children together; `None` while it is not up.
    pub fn group(&self) -> Option<&Group> {
        if let SupervisorPhase::Up { group, .. } = &self.phase { Some(group) } else { None }
    }

    /// The children that a group restart takes down: none while there is no such restart.
    pub fn taken_down(&self) -> Tail<'_> {
        let Some(Group::TakingDown { from, .. }) = self.group() else { return self.children.tail(None) };
        self.children.tail(self.children.position(from.as_str()))
    }

    /// Has its group restart, if there is one, take down all from this child on.
    pub(crate) fn take_down_from(&mut self, first: ChildId) {
        if let SupervisorPhase::Up { group: Group::TakingDown { from, .. }, .. } = &mut self.phase {
            *from = first;
        }
    }

    /// Whether it has ended by itself and is not restarted.
    pub fn has_finished(&self) -> bool {
        matches!(self.phase, SupervisorPhase::Down(DownReason::Finished))
    }

    /// Whether it is stopping its children.
    pub fn is_stopping(&self) -> bool {
        matches!(self.phase, SupervisorPhase::Stopping { .. })
    }

    /// Whether nothing below it runs.
    pub fn is_down(&self) -> bool {
        match self.phase {
            SupervisorPhase::Down(_) | SupervisorPhase::Failed(_) => true,
            SupervisorPhase::Delayed { .. } | SupervisorPhase::Up { .. } | SupervisorPhase::Stopping { .. } => false,
        }
    }
}

impl Member {
    /// Its process, if it is one.
    pub fn process(&self) -> Option<&Process> {
        if let Body::Process(process) = &self.body { Some(process) } else { None }
    }

    /// Its supervisor's part, if it is one.
    pub fn supervisor(&self) -> Option<&Supervisor> {
        if let Body::Supervisor(supervisor) = &self.body { Some(supervisor) } else { None }
    }

    /// Its run, if one counts as running.
    pub fn run(&self) -> Option<&Run> {
        if let ProcessPhase::Assigned(run) = &self.process()?.phase { Some(run) } else { None }
    }

    /// Why it is down; `None` if it is not, or if it is a failed root.
    pub(crate) fn down_reason(&self) -> Option<DownReason> {
        match self.body {
            Body::Process(Process { phase: ProcessPhase::Down(reason), .. })
            | Body::Supervisor(Supervisor { phase: SupervisorPhase::Down(reason), .. }) => Some(reason),
            Body::Process(_) | Body::Supervisor(_) => None,
        }
    }

    /// Lets it run again. If it is still stopping, a restart replaces the next step that `replaces` accepts.
    pub(crate) fn let_run(&mut self, replaces: fn(&Then) -> bool) {
        match &mut self.body {
            Body::Process(Process { phase: ProcessPhase::Down(why), .. })
            | Body::Supervisor(Supervisor { phase: SupervisorPhase::Down(why), .. }) => *why = DownReason::Supervisor,
            Body::Supervisor(Supervisor { phase: SupervisorPhase::Stopping { then, .. }, .. }) if replaces(then) => {
                *then = Then::Restart;
            }
            Body::Process(_) | Body::Supervisor(_) => {}
        }
    }

    /// Whether an operator has stopped or quarantined it.
    pub fn is_held(&self) -> bool {
        matches!(self.hold, Hold::Stopped | Hold::Quarantined)
    }

    /// Who has last stopped, quarantined or restarted it, as the subject of a sentence.
    pub fn operator_name(&self) -> &str {
        self.operator.as_deref().unwrap_or("an operator")
    }

    /// Whether it stays down as failed without its supervisor failing too.
    pub fn has_failed_alone(&self) -> bool {
        self.down_reason() == Some(DownReason::Failed)
    }

    /// Whether it waits for removed members to end.
    pub fn is_postponed(&self) -> bool {
        self.handover == Some(Handover::Postponed)
    }

    /// Whether it stops in order to turn from a process into a pool, or back.
    pub fn is_converting(&self) -> bool {
        self.handover == Some(Handover::Converting)
    }

    /// Whether nothing at or below it runs or will by itself.
    pub fn is_down(&self) -> bool {
        match &self.body {
            Body::Process(process) => process.is_down(),
            Body::Supervisor(supervisor) => supervisor.is_down(),
        }
    }

    /// Charged restarts since it was added, whatever led to them.
    pub fn charged_restarts(&self) -> u64 {
        self.restarts.values().sum()
    }

    /// Its restarts after it had ended by itself, whoever paid for them.
    pub fn own_restarts(&self) -> u64 {
        let is_own = |class: &CauseClass| !matches!(class, CauseClass::Stopped | CauseClass::NodeLost);
        let free = self.free_restarts.iter().filter(|(class, _)| is_own(class));
        self.charged_restarts() + free.map(|(_, count)| count).sum::<u64>()
    }

    /// Why its last run ended.
    pub fn last_cause(&self) -> Option<&CauseChain> {
        self.history.last().map(|entry| entry.cause.as_ref())
    }
}

impl StopReason {
    /// In words, as the cause of an ending says it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Operator => "stopped by operator",
            Self::Restart => "stopped for a restart by operator",
            Self::Update => "stopped for an update",
            Self::Removed => "stopped because it was removed",
            Self::Supervisor => "stopped because its supervisor stops",
            Self::Shutdown => "stopped by the shutdown of its node",
            Self::Group => "stopped because its group restarts",
            Self::Drain => "stopped for the drain of its node",
            Self::Move => "stopped to move with all that it stays together with",
            Self::Disconnect => "stopped because its node was cut off for longer than stop_after",
            Self::Timeout => "stopped by its timeout",
            Self::Rebalance => "stopped to move to another node",
        }
    }
}
