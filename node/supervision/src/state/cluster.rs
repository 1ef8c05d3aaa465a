//! The replicated state: what there is. How it changes stands in the other files, by subject.
//!
//! Every map is persistent and its values are shared, so that a clone costs a few pointers: publishing and snapshotting do
//! not grow with the state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use pando_protocol::added;
use pando_protocol::ids::{ClientId, NodeName, Path, SessionId, TreeName};
use pando_protocol::session::NodeRole;
use pando_protocol::spec::{Enforcement, Label, TreeSpec};
use pando_protocol::token::{TokenHash, TokenRow};
use serde::{Deserialize, Serialize};

use crate::command::ReportedLeadership;
use crate::probes::count_visit;
use crate::state::deferred::SessionTeardown;
use crate::state::dependency_waits::DependencyWaits;
use crate::state::events::EventLog;
use crate::state::index::Index;
use crate::state::mailbox::{Delivery, Mailbox};
use crate::state::on_demand::{SpawnedValues, TaskDeadlines};
use crate::state::placement_queue::PlacementQueue;
pub use crate::state::replies::ClientReplies;
use crate::state::restore::UnfinishedRestore;
use crate::state::rollouts::Rollouts;
use crate::state::schedules::Timetable;
use crate::state::spec_history::KeptSpec;
use crate::state::subtree::ByText;
use crate::state::suspicion::LossWatch;

mod children;
mod job;
mod liveness;
mod member;
mod outage;
mod plan;

pub use children::{Children, Tail};
pub use job::{JobState, Occasion};
pub use liveness::{FailingCheck, PoolRecovery};
pub use member::{
    Body, DownReason, Group, Handover, HistoryEntry, Hold, Member, Pending, Process, ProcessPhase, Refusal,
    Reservation, Run, Stage, StopReason, Supervisor, SupervisorPhase, Then,
};
pub use outage::{CutOffCopy, RunOutage};
pub use plan::{Destination, FileArrival, RunPlan, Wish};

/// The replicated state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Counters and clocks.
    pub head: Head,
    /// The trees, as they were applied.
    pub trees: OrdMap<TreeName, Arc<TreeSpec>>,
    /// The last specs of each tree, the oldest first.
    pub spec_history: OrdMap<TreeName, Vec<KeptSpec>>,
    /// The rolling updates that have not finished.
    pub rollouts: Rollouts,
    /// The runs that wait for a dependency.
    pub dependency_waits: DependencyWaits,
    /// The values of spawned children.
    pub spawned: SpawnedValues,
    /// When tasks count as abandoned.
    pub tasks: TaskDeadlines,
    /// Every supervisor and child, those that are being removed included.
    pub members: OrdMap<Path, Arc<Member>>,
    /// Every node that ever had a session.
    pub nodes: OrdMap<NodeName, Arc<Node>>,
    /// The children and groups that wait for a node.
    pub placement: PlacementQueue,
    /// When something happens by itself: a delay ends, a job times out, or an unreachable run counts as ended.
    pub timers: OrdSet<(Duration, Path)>,
    /// The mailboxes of workers and pools, and closed ones with dead letters.
    pub mail: OrdMap<Path, Arc<Mailbox>>,
    /// When something of a mailbox is due: each has at most one.
    pub mail_timers: OrdSet<(Duration, Path)>,
    /// The cron schedules, and when scheduled messages are due.
    pub timetable: Timetable,
    /// The newest events.
    pub events: EventLog,
    /// The tokens of the HTTP API, including expired ones.
    pub tokens: OrdMap<TokenHash, Arc<TokenRow>>,
    /// What clients were answered, so that a retry is answered the same.
    pub clients: OrdMap<ClientId, Arc<ClientRecord>>,
    /// The clients by when they were last heard.
    pub client_ages: OrdSet<(Duration, ClientId)>,
    /// Those of whom replies are kept, in the same order.
    pub answered: OrdSet<(Duration, ClientId)>,
    /// A backup that is being restored.
    #[serde(skip)]
    pub restore: Option<Arc<UnfinishedRestore>>,
    /// The sessions whose runs have not all been visited yet.
    pub teardowns: Vec<SessionTeardown>,
    #[serde(skip)]
    pub(crate) index: Index,
}

/// Counters and clocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// Cluster time of the newest stamp.
    pub now: Duration,
    /// The version of the rules that the log asked for.
    pub rules: u32,
    /// The next incarnation.
    pub next_incarnation: u64,
    /// The next session.
    pub next_session: u64,
    /// The next event.
    pub next_event: u64,
    /// The next place in the queue of children that wait.
    pub next_order: u64,
    /// Before this time no further start after a mass failover is let through.
    pub rate_limited_until: Duration,
    /// What all mailboxes together count against the bound of bytes of the cluster.
    pub mail_bytes: u64,
    /// What the ids weigh that all mailboxes know of messages that are done or purged.
    pub id_bytes: u64,
    /// What all replies to clients weigh that are kept.
    pub reply_bytes: u64,
    /// Mailboxes have reserved the message numbers up to this one.
    #[serde(default, with = "added::MessageNumbers")]
    pub message_numbers: u64,
    /// The last node losses, and the children that are suspected of causing losses.
    #[serde(default, with = "added::WatchedLosses")]
    pub loss_watch: Arc<LossWatch>,
    /// Who leads and who votes, as it was told last.
    pub leadership: Arc<ReportedLeadership>,
    /// The id of the cluster. It never changes, and a backup does not contain it.
    #[serde(default, with = "added::StateClusterId")]
    pub cluster_id: Option<pando_protocol::ids::ClusterId>,
    /// The certificates of each name are refused if they were made until this wall-clock time.
    #[serde(default, with = "added::Revocations")]
    pub revoked: OrdMap<NodeName, u64>,
}

impl Default for Head {
    fn default() -> Self {
        Self {
            now: Duration::ZERO,
            rules: 1,
            next_incarnation: 1,
            next_session: 1,
            next_event: 1,
            next_order: 1,
            rate_limited_until: Duration::ZERO,
            mail_bytes: 0,
            id_bytes: 0,
            reply_bytes: 0,
            message_numbers: 0,
            loss_watch: Arc::default(),
            leadership: Arc::default(),
            cluster_id: None,
            revoked: OrdMap::new(),
        }
    }
}

/// A node that had a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Where it answers.
    pub address: String,
    /// Voter or agent.
    pub role: NodeRole,
    /// Its labels.
    pub labels: BTreeSet<Label>,
    /// Its capacity.
    pub slots: u32,
    /// The node process of its newest session.
    pub pid: u32,
    /// The session under which it is given work; `None` while it is down.
    pub current: Option<SessionId>,
    /// Every session that is not known to be over: the current one, and older ones whose processes may still run.
    pub sessions: BTreeMap<SessionId, Session>,
    /// An operator drains it: it gets no work, and what runs there moves. Outlives its sessions.
    pub drained: bool,
    /// How often it was lost.
    pub losses: u64,
    /// The version of the rules that its program knows; 0 if its newest session has not said so.
    #[serde(default, with = "added::NodeRules")]
    pub rules: u32,
    /// The limits that it can enforce; `None` if its newest session has not said so.
    #[serde(default, with = "added::NodeEnforces")]
    pub enforces: Option<Arc<Enforcement>>,
}

/// The time during which a node may run children under one lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The nonce of the request that it answered.
    pub nonce: u64,
    /// When it was granted.
    pub since: Duration,
    /// The number of the last observation that was applied.
    pub observed: u64,
    /// The node said that it goes.
    pub leaving: bool,
    /// What is assigned under it.
    pub assigned: OrdSet<Path>,
    /// For whom room is kept under it.
    pub reserved: OrdSet<Path>,
    /// The slots that both take.
    pub used: u32,
    /// The number of the last change to what should run here.
    pub revision: u64,
    /// Its lease ended without a word, and only runs that are kept are left of it: *unreachable*. No beat of it is answered any
    /// more; a later session of the same node process takes over what still runs.
    pub silent: bool,
    /// When it became silent, its lease had not been renewed for at least this long.
    #[serde(default, with = "added::SessionSilence")]
    pub silent_for: Duration,
    /// The messages that its workers hold, by the number of the hand.
    pub deliveries: OrdMap<u64, Delivery>,
    /// The newest hand.
    pub last_delivery: u64,
}

/// What a client was answered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRecord {
    /// When it was last heard, to the second.
    pub last_seen: Duration,
    /// Every sequence below this one is forgotten.
    pub forgotten_below: u64,
    /// The replies, by sequence.
    pub replies: ClientReplies,
    /// What they weigh, in bytes.
    pub bytes: u64,
}

impl Session {
    pub(crate) fn add_run(&mut self, path: &Path, slots: u32) {
        self.assigned.insert(path.clone());
        self.used = self.used.saturating_add(slots);
        self.revision += 1;
    }

    pub(crate) fn remove_run(&mut self, path: &Path, slots: u32) {
        self.assigned.remove(path);
        self.used -= slots;
        self.revision += 1;
    }
}

impl Node {
    /// Whether it is silent, and what is kept there may run on.
    pub fn is_unreachable(&self) -> bool {
        self.current.is_none() && self.sessions.values().any(|session| session.silent)
    }

    /// How many of its sessions may hold a lease that runs: all but those of which only what is kept is left.
    pub fn leases(&self) -> usize {
        self.sessions.values().filter(|session| !session.silent).count()
    }
}

impl Cluster {
    /// The member at `path`.
    pub fn member(&self, path: &Path) -> Option<&Member> {
        count_visit();
        self.members.get(path).map(Arc::as_ref)
    }

    /// The supervisor at `path`, where there is one.
    pub fn supervisor(&self, path: &Path) -> Option<&Supervisor> {
        match &self.member(path)?.body {
            Body::Supervisor(supervisor) => Some(supervisor),
            Body::Process(_) => None,
        }
    }

    /// The members above `path`, the nearest first.
    pub(crate) fn members_above(&self, path: &Path) -> impl Iterator<Item = (&Path, &Arc<Member>)> {
        path.ancestors().inspect(|_| count_visit()).filter_map(|above| self.members.get_key_value(&ByText(above)))
    }

    /// The supervisors above `path`, the nearest first.
    pub(crate) fn above(&self, path: &Path) -> impl Iterator<Item = (&Path, &Supervisor)> {
        self.members_above(path)
            .filter_map(|(at, member)| if let Body::Supervisor(one) = &member.body { Some((at, one)) } else { None })
    }

    /// The process at `path`, where there is one.
    pub fn process(&self, path: &Path) -> Option<&Process> {
        match &self.member(path)?.body {
            Body::Process(process) => Some(process),
            Body::Supervisor(_) => None,
        }
    }

    /// What waits for places at `path`: a process, or the next generation of a group.
    pub fn pending_at(&self, path: &Path) -> Option<&Pending> {
        match &self.member(path)?.body {
            Body::Process(Process { phase: ProcessPhase::Pending(pending), .. }) => Some(pending),
            Body::Supervisor(supervisor) => match supervisor.group() {
                Some(Group::Pending { pending, .. }) => Some(pending),
                Some(Group::Settled | Group::TakingDown { .. } | Group::Starting) | None => None,
            },
            Body::Process(_) => None,
        }
    }

    /// The run at `path`, where one counts as running.
    pub fn run(&self, path: &Path) -> Option<&Run> {
        match &self.process(path)?.phase {
            ProcessPhase::Assigned(run) => Some(run),
            ProcessPhase::Down(_) | ProcessPhase::Pending(_) => None,
        }
    }

    /// The session of `node`, where it is not known to be over.
    pub fn session(&self, node: &NodeName, session: SessionId) -> Option<&Session> {
        self.nodes.get(node)?.sessions.get(&session)
    }

    /// Whether nobody knows if a run still runs: its node is silent, and it is kept.
    pub fn is_unreachable(&self, run: &Run) -> bool {
        self.session(&run.node, run.session).is_some_and(|session| session.silent)
    }

    /// The number of the newest event.
    pub fn last_event(&self) -> u64 {
        self.head.next_event - 1
    }

    /// The paths at and below `path`, in tree order: each supervisor before its children, children in start order.
    pub fn walk(&self, path: &Path) -> Vec<Path> {
        let mut found = Vec::new();
        let mut waiting = vec![path.clone()];
        while let Some(path) = waiting.pop() {
            let Some(member) = self.member(&path) else { continue };
            if let Body::Supervisor(supervisor) = &member.body {
                waiting.extend(supervisor.children.iter().rev().map(|id| path.child(id)));
            }
            found.push(path);
        }
        found
    }
}
