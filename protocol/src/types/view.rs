//! Defines the rows that queries return. Their field names are stable, and serve both tables and JSON.

pub(crate) mod settled;

use serde::{Deserialize, Serialize};

use crate::types::cause::{Cause, CauseChain, CauseClass};
use crate::types::codec::table as added;
use crate::types::ids::{Incarnation, NodeName, Path, SessionId};
use crate::types::live::LiveRun;
use crate::types::service::UnservedAddress;
use crate::types::session::NodeRole;
use crate::types::spec::Enforcement;
use crate::types::wording::reword_event;

/// Whether a member is a supervisor or a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub enum Kind {
    /// A member that has children.
    Supervisor,
    /// A member that runs a program.
    Process,
}

/// The current state of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub enum State {
    /// The member waits for a node with free slots.
    Waiting,
    /// The member waits for the delay before its restart.
    BackingOff,
    /// The run is assigned to a node, but has not started yet.
    Starting,
    /// The run has started, but is not ready yet or fails its liveness check.
    Started,
    /// The process is ready, or the supervisor is up.
    Running,
    /// The member is being stopped.
    Stopping,
    /// The member was stopped by an operator or by a rule of `on_exit`, or its supervisor is down.
    Stopped,
    /// The member has ended, and will not be restarted.
    Finished,
    /// The member has exhausted its restart budget. It waits for the next try of its tree, or for an operator.
    Failed,
    /// The child may still run on a silent node, and its `on_disconnect` forbids a replacement for now.
    Unreachable,
}

/// Sums up the runs of a member, without regard to the list of problems. New variants are appended, so their order does
/// not rank them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub enum Verdict {
    /// The tree or child has exhausted its restart budget.
    Failed,
    /// The member was stopped on purpose, or has finished.
    Stopped,
    /// The member cannot start yet, and the field `waiting` says why.
    Waiting,
    /// The member ended three times in a row with its backoff at the cap, or is a worker that fails on every message. A
    /// dependency is probably down.
    Looping,
    /// The member was restarted within the last 60 s.
    Churning,
    /// Fewer children are ready than the spec asks for.
    Short,
    /// The member runs, and has not crashed recently.
    Healthy,
    /// The child's node is silent, and the child is not replaced. It waits for that node, or for an operator who
    /// declares the node dead.
    Unreachable,
    /// The member is stopped, and marked as dangerous to start.
    Quarantined,
}

/// One member in `pando tree`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct TreeRow {
    /// The path of the member.
    pub path: Path,
    /// Whether the member is a supervisor or a process.
    pub kind: Kind,
    /// The current state of the member.
    pub state: State,
    /// Sums up the runs of the member, without regard to the list of problems.
    pub verdict: Verdict,
    /// The node of the current run.
    pub node: Option<NodeName>,
    /// The current run.
    pub incarnation: Option<Incarnation>,
    /// The process id on that node.
    pub pid: Option<u32>,
    /// Milliseconds since the run was reported as started, by the cluster's clock.
    pub uptime_ms: Option<u64>,
    /// The status and resource usage of the run, if its node was asked and has answered.
    #[serde(default, with = "added::RowLive")]
    pub live: Option<Box<LiveRun>>,
    /// How often the member was restarted after it had ended by itself, whether or not a restart budget was charged.
    /// Stops and node losses do not count.
    pub restarts: u64,
    /// How often the member was restarted in the last 60 s after it had ended by itself. Normal exits count only if
    /// they were charged to a restart budget. For a supervisor, this is the sum over all members below it.
    pub restart_rate: u32,
    /// The number of ready children at and below the member.
    pub alive: u32,
    /// The number of children at and below the member that should run.
    pub configured: u32,
    /// What the member waits for, and why.
    pub waiting: Option<String>,
    /// The message counts of the member's mailbox, if it has one. In a pool, only the pool's row has them.
    pub mailbox: Option<MailboxDepth>,
}

impl TreeRow {
    /// The number of sleeping workers at and below the member.
    pub fn asleep(&self) -> u32 {
        self.live.as_ref().map_or(0, |live| live.asleep)
    }

    /// Whether the member is a sleeping worker, or a supervisor that runs nothing because its workers sleep. The field
    /// `state` is then `stopped` for the worker, and `running` for the supervisor.
    pub fn is_asleep(&self) -> bool {
        let resting = match self.kind {
            Kind::Process => State::Stopped,
            Kind::Supervisor => State::Running,
        };
        self.asleep() > 0 && self.state == resting && self.configured == 0 && self.alive == 0
    }
}

/// The message counts of a mailbox, in `pando tree`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct MailboxDepth {
    /// The number of messages that wait for delivery, including those that are delayed or held back after a crash.
    pub waiting: u64,
    /// The number of messages that workers hold.
    pub in_flight: u64,
    /// The number of dead letters.
    pub dead: u64,
}

/// One stored spec of a tree, in `pando revert --list`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct SpecRow {
    /// The number of the spec. Each tree counts its specs from 1.
    pub number: u64,
    /// When the spec was applied, in milliseconds since the Unix epoch. It is unknown if an older release applied it.
    pub applied: Option<u64>,
    /// Whether the tree has this spec now.
    pub current: bool,
    /// Whether a revert without a number restores this spec.
    pub previous: bool,
    /// Whether the spec is good: its updates have finished, its children were ready, its jobs have succeeded, and it
    /// has spent no restart budget in its first minute.
    pub complete: bool,
}

/// One or more consecutive runs of a member that ended in the same way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct HistoryRow {
    /// The last of these runs.
    pub incarnation: Option<Incarnation>,
    /// The node of that run.
    pub node: Option<NodeName>,
    /// Why the run ended.
    pub cause: CauseRow,
    /// Whether a restart budget was charged.
    pub charged: bool,
    /// A text that says whether the exit was charged to a restart budget or to a message, and to which one. Otherwise
    /// it says why nothing was charged.
    pub payer: String,
    /// A text that says what the supervisor did next.
    pub decision: String,
    /// The number of consecutive runs that ended in this way.
    pub count: u64,
    /// When the first run of this row ended, in milliseconds since the Unix epoch, by the clock of the leader at that
    /// time.
    pub first: u64,
    /// When the last run of this row ended, in milliseconds since the Unix epoch.
    pub last: u64,
    /// For an escalation, the causes that led to it. The crashed process comes last.
    pub chain: Vec<CauseRow>,
    /// For an escalation, the most recent of the earlier crashes that used up the restart budget. The oldest comes
    /// first.
    pub earlier: Vec<CauseRow>,
}

/// A cause, for people and JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct CauseRow {
    /// The member that ended.
    pub path: Path,
    /// The class of the cause.
    pub class: CauseClass,
    /// The exit code.
    pub code: Option<u8>,
    /// The signal, by name.
    pub signal: Option<String>,
    /// The cause as a sentence.
    pub message: String,
    /// The last lines of standard error.
    pub stderr: String,
}

impl From<&Cause> for CauseRow {
    fn from(cause: &Cause) -> Self {
        let Cause {
            path,
            class,
            message,
            code,
            signal,
            incarnation: _,
            node: _,
            stderr,
        } = cause;
        Self {
            path: path.clone(),
            class: *class,
            code: *code,
            signal: signal.map(|signal| signal.to_string()),
            message: message.clone(),
            stderr: stderr.clone(),
        }
    }
}

/// Why a member is in its state, and what happens next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct Explanation {
    /// The member's row in `pando tree`.
    pub row: TreeRow,
    /// What the member does now, as a sentence.
    pub now: String,
    /// What happens next, in a sentence.
    pub next: String,
    /// When the member's supervisor gives up, as a sentence.
    pub gives_up: String,
    /// The state of the rolling update at or below the member, as a sentence.
    #[serde(default, with = "added::ExplainedUpdate")]
    pub update: Option<String>,
    /// The cause of the latest exit at or below the member. For an escalation, it has one cause for each level down to
    /// the crashed process.
    pub last: Option<CauseChain>,
    /// The crashes that currently count against the member's restart budget, the oldest first.
    pub window: Vec<Cause>,
    /// The nodes that were lost while the member ran there, each with the number of losses.
    pub node_losses: Vec<(NodeName, u64)>,
    /// The nodes on which the member failed to start, each with the reason.
    pub start_failures: Vec<(NodeName, String)>,
    /// The recent failed starts at or below the member, with their times.
    #[serde(default, with = "added::AvoidedNodes")]
    pub avoided_nodes: Vec<StartFailure>,
}

/// A node's failure to start a program. Children that failed there for the same reason share one row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct StartFailure {
    /// The node.
    pub node: NodeName,
    /// The first of the children.
    pub path: Path,
    /// The number of children.
    pub children: u32,
    /// What failed.
    pub why: String,
    /// Milliseconds since the first failure.
    pub since_ms: u64,
    /// For how many more milliseconds the children that failed to start here prefer other nodes.
    pub avoided_for_ms: u64,
}

/// A node that gets new children only if no healthy node can take them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct AvoidedNode {
    /// The node.
    pub node: NodeName,
    /// Its last setback, as a sentence without a full stop.
    pub why: String,
    /// For how many more milliseconds the node is avoided, unless it has another setback.
    pub avoided_for_ms: u64,
}

impl AvoidedNode {
    /// Describes a node that is avoided.
    pub fn new(node: NodeName, why: String, avoided_for_ms: u64) -> Self {
        Self {
            node,
            why,
            avoided_for_ms,
        }
    }
}

/// One node in `pando node ls`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct NodeRow {
    /// The name of the node.
    pub name: NodeName,
    /// Whether the node is a voter or an agent.
    pub role: NodeRole,
    /// The state of the node.
    pub state: NodeState,
    /// The newest session of the node.
    pub session: Option<SessionId>,
    /// Milliseconds since the leader received the heartbeat that last renewed the node's lease. It is `None` if the
    /// node has no session, or if the answer does not come from the leader.
    pub lease_age_ms: Option<u64>,
    /// The process id of the node. It is `None` while the node has no session.
    pub pid: Option<u32>,
    /// The number of children that are assigned to the node.
    pub children: u32,
    /// The number of slots in use.
    pub used: u32,
    /// The total number of slots.
    pub slots: u32,
    /// The labels of the node, as `key=value`.
    pub labels: Vec<String>,
    /// The limits that the node can enforce. It is `None` until the node has reported them.
    #[serde(default, with = "added::RowEnforces")]
    pub enforces: Option<Box<Enforcement>>,
    /// How often the node was lost.
    pub losses: u64,
    /// The `host:port` at which the node answers.
    pub address: String,
    /// At most ten programs that the node recently failed to start.
    #[serde(default, with = "added::NodeStartFailures")]
    pub start_failures: Vec<StartFailure>,
    /// The service addresses on which the node cannot listen.
    #[serde(default, with = "added::RowUnserved")]
    pub unserved: Vec<UnservedAddress>,
}

/// The state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub enum NodeState {
    /// The node has a session.
    Up,
    /// The node is shutting down, and stops its children.
    Leaving,
    /// The node has no session.
    Down,
    /// An operator drains the node, and some children have not moved yet.
    Draining,
    /// The node is drained. It runs no children, and gets no new ones.
    Drained,
    /// The node does not answer, and children whose `on_disconnect` lets them outlive its lease may still run there.
    Unreachable,
}

/// The voters and the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRow {
    /// The name of the cluster, as in its certificates.
    pub cluster: String,
    /// The leader.
    pub leader: Option<NodeName>,
    /// The Raft term.
    pub term: u64,
    /// The last log index that the answering node applied.
    pub applied: u64,
    /// Cluster time in milliseconds.
    pub cluster_time_ms: u64,
    /// The voters.
    pub voters: Vec<VoterRow>,
    /// The version of the replicated state machine that the cluster uses.
    #[serde(default, with = "added::ClusterRules")]
    pub rules: Option<u32>,
    /// The build of each node, in order of name.
    #[serde(default, with = "added::Builds")]
    pub builds: Vec<BuildRow>,
}

/// The build of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct BuildRow {
    /// The node.
    pub node: NodeName,
    /// The build with which the node last connected to the answering voter. It is `None` if the node has not connected.
    pub build: Option<crate::types::session::Build>,
}

/// One voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema), schema(as = VoterJson))]
pub struct VoterRow {
    /// The name of the voter.
    pub name: NodeName,
    /// The Raft id, which is drawn at random when the data folder is created.
    #[serde(with = "crate::types::large_number")]
    #[cfg_attr(feature = "json", schema(value_type = String))]
    pub raft_id: u64,
    /// The `host:port` at which the voter answers.
    pub address: String,
    /// The number of log entries by which the voter is behind the leader. It is `None` unless the leader answers the
    /// query.
    pub lag: Option<u64>,
}

/// A voter or learner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct MemberRow {
    /// The name of the node.
    pub name: NodeName,
    /// The Raft id, which is drawn at random when the data folder is created.
    #[serde(with = "crate::types::large_number")]
    #[cfg_attr(feature = "json", schema(value_type = String))]
    pub raft_id: u64,
    /// Whether the node is a voter or a learner.
    pub role: MemberRole,
    /// The `host:port` at which the node answers.
    pub address: String,
    /// The number of log entries by which the node is behind the leader. It is `None` unless the leader answers the
    /// query.
    pub lag: Option<u64>,
    /// Whether the node answered the leader within the last second. It is `None` unless the leader answers the query.
    pub answers: Option<bool>,
}

/// The role of a node in Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub enum MemberRole {
    /// Holds the log and counts for majorities.
    Voter,
    /// Holds the log, but does not count for majorities.
    Learner,
}

/// One event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRow {
    /// The number of the event. Events count from 1 without gaps.
    pub number: u64,
    /// Cluster time in milliseconds.
    pub cluster_time_ms: u64,
    /// The time in milliseconds since the Unix epoch, by the clock of the leader at that time.
    pub at: u64,
    /// The stable name of the kind of event, such as `child_exited`.
    pub kind: String,
    /// The member that the event is about.
    pub path: Option<Path>,
    /// The node that the event is about.
    pub node: Option<NodeName>,
    /// What happened, as a sentence.
    pub text: String,
    /// The author of the request that caused the event: the name in a certificate, or `token NAME`.
    #[serde(default, with = "added::EventRowAuthor")]
    pub by: Option<String>,
}

impl EventRow {
    /// The text as people read it, followed by the author if there is one.
    pub fn sentence(&self) -> String {
        let text = reword_event(&self.text);
        match &self.by {
            Some(by) => format!("{text} (by {by})"),
            None => text,
        }
    }
}
