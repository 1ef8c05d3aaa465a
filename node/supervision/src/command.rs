//! What can be asked of the state, and what comes back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::added;
use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::message::{Changed, Write};
use pando_protocol::rejection::Rejection;
use pando_protocol::session::{Observation, SessionRequest};
use pando_protocol::spec::Enforcement;
use serde::{Deserialize, Serialize};

use crate::state::event_facts::EventFacts;
use crate::state::schedules::ScheduleStep;

/// When a batch was proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// Cluster time: since the cluster began, by the leaders' monotonic clocks. Never runs backwards once applied.
    pub at: Duration,
    /// Milliseconds since the Unix epoch by the leader's wall clock. It decides only about tokens and scheduled messages.
    pub wall: u64,
}

/// One log entry: all commands that waited when it was proposed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// When.
    pub stamp: Stamp,
    /// What, in order.
    pub commands: Vec<Command>,
}

/// What can be asked of the state. Variants are only ever appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Nothing but the time: runs what is due.
    Tick,
    /// A client's change.
    Write(Write),
    /// A runner asks for a session.
    GrantSession(SessionRequest),
    /// A session is over.
    EndSession {
        /// Whose.
        node: NodeName,
        /// Which.
        session: SessionId,
        /// How that is known.
        proof: EndProof,
    },
    /// A runner tells what happened on its node.
    Observe {
        /// Whose.
        node: NodeName,
        /// The session.
        session: SessionId,
        /// From 1, by one, in each session.
        number: u64,
        /// What happened.
        observation: Observation,
    },
    /// Every voter knows the rules of this version: use them from here on.
    RaiseRules(u32),
    /// Who leads and who votes has changed.
    Stand(ReportedLeadership),
    /// The program behind this session knows this version of the rules, so it can run children that need it.
    NodeKnows {
        /// The node.
        node: NodeName,
        /// Its current session.
        session: SessionId,
        /// The version.
        rules: u32,
        /// The limits that the node can enforce.
        #[serde(default, with = "added::KnownEnforces")]
        enforces: Option<Arc<Enforcement>>,
    },
    /// Moves cron schedules on, and enqueues the scheduled messages that are due by the wall clock of the stamp.
    SendDue {
        /// What the leader has computed for the schedules that are due.
        steps: Vec<ScheduleStep>,
        /// Whether a voter has no memory for further messages. Every mailbox then counts as full.
        is_memory_short: bool,
    },
    /// Gives the cluster this id, unless it has one.
    Identify(pando_protocol::ids::ClusterId),
    /// [`Self::GrantSession`] and [`Self::NodeKnows`] in one, so that no child is placed while the node's version is unknown.
    GrantKnownSession {
        /// The request of the runner.
        request: SessionRequest,
        /// The version of the rules that it knows.
        rules: u32,
        /// The limits that it can enforce.
        enforces: Option<Arc<Enforcement>>,
    },
    /// Gives each unreachable run with `stop_after` its whole wait again. A leader proposes it before anything else, and no timer
    /// runs before it.
    RestartCountdowns,
}

/// How it is known that nothing of a session runs any more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndProof {
    /// Its guard said so, after it had killed everything. The text says how the node process ended.
    Obituary(String),
    /// Its lease and the margin have passed, and the guard kills at the lease.
    Lease,
    /// The same, and the lease was not renewed for at least this long. Since version 7 of the rules.
    Silence(Duration),
}

impl EndProof {
    /// The proof of a leader that has waited out this lease, in the form that the rules of this version can read.
    pub fn of_lease(lease: Duration, rules: u32) -> Self {
        if rules >= added::TIMED_SILENCE.since { Self::Silence(lease) } else { Self::Lease }
    }
}

/// What applying one command did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The answer to whoever proposed it.
    pub outcome: Outcome,
    /// What happened, for logs, metrics and people. Nobody acts on it.
    pub events: Vec<Event>,
}

/// The answer to a command.
pub type Outcome = Result<Done, Rejection>;

/// What a command did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Done {
    /// Time was taken note of.
    Ticked,
    /// The change is made.
    Changed(Changed),
    /// The session is granted.
    Granted(SessionId),
    /// The session is over.
    Ended,
    /// Observations up to this number are applied.
    Observed(u64),
    /// The rules have this version.
    Rules(u32),
}

/// Something that happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// From 1, by one.
    pub number: u64,
    /// Cluster time.
    pub at: Duration,
    /// Wall-clock time in milliseconds since the Unix epoch.
    pub wall: u64,
    /// The member it is about.
    pub path: Option<Path>,
    /// The node it is about.
    pub node: Option<NodeName>,
    /// What kind.
    pub kind: EventKind,
    /// The sentence of an event that rules version 6 already had. It is empty if there are `facts`. Readers call
    /// [`Self::sentence`].
    pub stored_text: String,
    /// Who made the request that caused it.
    #[serde(default, with = "added::EventAuthor")]
    pub by: Option<Arc<str>>,
    /// Whether it has an author, but comes in large numbers. Such events never push other authored ones out.
    #[serde(default, with = "added::EventIsRoutine")]
    pub is_routine: bool,
    /// The values from which readers make the sentence.
    #[serde(default, with = "added::EventValues")]
    pub facts: Option<Box<EventFacts>>,
}

impl std::fmt::Display for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} commands at {:?}", self.commands.len(), self.stamp.at)
    }
}

/// Declares [`EventKind`] from one list of variants and their names.
macro_rules! event_kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal,)*) => {
        /// Kinds of events. Variants are only ever appended.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum EventKind { $($(#[$doc])* $kind,)* }

        impl EventKind {
            /// All kinds.
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$kind),*];

            /// The name that users see.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }
        }
    };
}

event_kinds! {
    /// A spec was applied and changed something.
    TreeApplied = "tree_applied",
    /// A tree and all its processes are gone.
    TreeDeleted = "tree_deleted",
    /// A tree's root spent its budget.
    TreeFailed = "tree_failed",
    /// An operator cleared a failed tree.
    TreeCleared = "tree_cleared",
    /// A supervisor spent its budget.
    Escalated = "escalated",
    /// A supervisor is up again.
    SupervisorStarted = "supervisor_started",
    /// A supervisor ended with its significant children.
    SupervisorEnded = "supervisor_ended",
    /// A run was assigned to a node.
    ChildAssigned = "child_assigned",
    /// A run was started.
    ChildStarted = "child_started",
    /// A run is ready.
    ChildReady = "child_ready",
    /// A run ended.
    ChildExited = "child_exited",
    /// A child found no room and waits from now on; or many of a tree, told of its root.
    ChildWaiting = "child_waiting",
    /// An operator stopped a member.
    MemberStopped = "member_stopped",
    /// An operator let a member start.
    MemberStarted = "member_started",
    /// An operator restarted a member.
    MemberRestarted = "member_restarted",
    /// A node got a session.
    NodeUp = "node_up",
    /// A node said that it goes.
    NodeLeaving = "node_leaving",
    /// A node said that nothing runs there any more.
    NodeLeft = "node_left",
    /// A session ended without its node's word.
    NodeLost = "node_lost",
    /// The rules have a new version.
    RulesRaised = "rules_raised",
    /// A member of a group ended, and others are taken down and started again with it.
    GroupRestarts = "group_restarts",
    /// All members of a group have started, each after the one before was ready.
    GroupStarted = "group_started",
    /// An operator drains a node.
    NodeDrained = "node_drained",
    /// A drained node takes work again.
    NodeUndrained = "node_undrained",
    /// An operator removed a node that was gone.
    NodeRemoved = "node_removed",
    /// An operator stopped a member as dangerous to start.
    MemberQuarantined = "member_quarantined",
    /// A rule panicked on what was due: a bug. It was left out.
    RulePanicked = "rule_panicked",
    /// The node of a run that is kept fell silent: nobody knows if it runs, and nothing is started in its place.
    ChildUnreachable = "child_unreachable",
    /// The node of a run that was unreachable is back, and the run with it.
    ChildReachable = "child_reachable",
    /// A message was set aside as a dead letter.
    MessageDead = "message_dead",
    /// A worker is taken for sick.
    WorkerSick = "worker_sick",
    /// A worker that was taken for sick succeeded with something.
    WorkerWell = "worker_well",
    /// An operator paused a mailbox.
    MailboxPaused = "mailbox_paused",
    /// An operator resumed a mailbox.
    MailboxResumed = "mailbox_resumed",
    /// A mailbox was taken out of its tree.
    MailboxClosed = "mailbox_closed",
    /// An operator redrove dead letters.
    LettersRedriven = "letters_redriven",
    /// An operator purged messages.
    MailPurged = "mail_purged",
    /// Another node leads.
    LeaderElected = "leader_elected",
    /// A node got a vote or lost it, or gets the log from now on or not any more.
    MemberChanged = "member_changed",
    /// An operator created a token.
    TokenCreated = "token_created",
    /// An operator revoked a token.
    TokenRevoked = "token_revoked",
    /// A tree or a spawned child is to be deleted, or a mailbox to be purged, and that is not complete yet.
    RemovalRequested = "removal_requested",
    /// A rolling update begins, or tries again.
    UpdateStarted = "update_started",
    /// A rolling update has replaced all its processes.
    UpdateFinished = "update_finished",
    /// A rolling update has failed.
    UpdateHalted = "update_halted",
    /// A tree has returned to an earlier spec.
    TreeReverted = "tree_reverted",
    /// A child has spent its budget and stays down, while its siblings keep running.
    ChildFailed = "child_failed",
    /// A run has failed its liveness check too often.
    ChildUnhealthy = "child_unhealthy",
    /// An unhealthy run passes its liveness check again.
    ChildRecovered = "child_recovered",
    /// An operator restored a backup.
    BackupRestored = "backup_restored",
    /// A cron schedule has missed or skipped a time, or cannot be planned.
    ScheduleDisturbed = "schedule_disturbed",
    /// A child was added to a template.
    ChildSpawned = "child_spawned",
    /// A spawned child has ended for good and is forgotten.
    ChildGone = "child_gone",
    /// The run of a job has failed, and no retry is left.
    JobFailed = "job_failed",
    /// An operator paused the schedule of a job.
    JobPaused = "job_paused",
    /// An operator resumed the schedule of a job.
    JobResumed = "job_resumed",
    /// An admin revoked the certificates of a name.
    CertificateRevoked = "certificate_revoked",
}

/// Who leads and who takes part in Raft.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedLeadership {
    /// The leader; `None` before any was told of.
    pub leader: Option<NodeName>,
    /// Everybody who gets the log, and whether it votes.
    pub members: BTreeMap<NodeName, bool>,
}
