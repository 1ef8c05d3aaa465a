//! Defines the commands of the state machine, their outcomes, and the events that they cause.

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

/// The time at which a batch was proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The time since the cluster began, as measured by the monotonic clocks of its leaders. The state machine ignores
    /// a value that would turn its clock back.
    pub at: Duration,
    /// Milliseconds since the Unix epoch by the leader's wall clock. Only decisions about tokens and scheduled messages
    /// use it.
    pub wall: u64,
}

/// One log entry, with all commands that were waiting when it was proposed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The time of the proposal.
    pub stamp: Stamp,
    /// The commands, in the order in which they are applied.
    pub commands: Vec<Command>,
}

/// An input of the state machine. Variants are only ever appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Only advances the cluster time, so that due timers fire.
    Tick,
    /// A change that a client requests.
    Write(Write),
    /// A runner asks for a session.
    GrantSession(SessionRequest),
    /// Ends a session.
    EndSession {
        /// The node that has the session.
        node: NodeName,
        /// The session that ends.
        session: SessionId,
        /// The proof that the session's children have stopped.
        proof: EndProof,
    },
    /// A runner reports what has happened on its node.
    Observe {
        /// The runner's node.
        node: NodeName,
        /// The runner's session.
        session: SessionId,
        /// The sequence number of this report. It counts from 1 in each session, without gaps.
        number: u64,
        /// The runner's report.
        observation: Observation,
    },
    /// Switches the state machine to this version of its behavior. Every voter must already support that version.
    RaiseRules(u32),
    /// Records a change of the leader or of the members of the Raft group.
    Stand(ReportedLeadership),
    /// Records the newest version of the state machine that a node supports. Children that need a newer version are not
    /// placed on that node.
    NodeKnows {
        /// The node.
        node: NodeName,
        /// The node's current session.
        session: SessionId,
        /// The newest version of the rules that the node knows.
        rules: u32,
        /// The limits that the node can enforce.
        #[serde(default, with = "added::KnownEnforces")]
        enforces: Option<Arc<Enforcement>>,
    },
    /// Advances cron schedules, and enqueues the scheduled messages that are due by the wall clock of the stamp.
    SendDue {
        /// The cron schedules to advance. For each, the leader has computed up to which time it is now handled, and
        /// when it is due next.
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
        /// The newest version of the rules that the node knows.
        rules: u32,
        /// The limits that the node can enforce.
        enforces: Option<Arc<Enforcement>>,
    },
    /// Restarts the `stop_after` countdown of each run on a silent node. When that countdown ends, the run counts as
    /// stopped and is replaced.
    ///
    /// The cluster's clock may jump at a change of leader, which could end a countdown too early. So a new leader
    /// proposes this before any other command, and no timer fires before it is applied.
    RestartCountdowns,
    /// Records that a node has reported a problem with its disk, so that placement prefers other nodes for a while.
    Penalize {
        /// The node.
        node: NodeName,
        /// The trouble, as a sentence without a full stop.
        why: String,
        /// The child that has filled the disk.
        #[serde(default, with = "added::ReportedFiller")]
        filler: Option<Path>,
    },
    /// Raises the counters after the data folders were restored from a copy. A repetition changes nothing.
    SkipNumbers(NumberFloor),
    /// Records the length of a lease, so that the rules can tell whether two node losses belong to one outage.
    NoteLease(Duration),
    /// Records the bytes of messages for which all voters have memory.
    NoteMailCapacity(u64),
    /// Records how long a commit takes, so that fast workers get enough messages to stay busy meanwhile.
    NoteCommitTime(Duration),
    /// Records the lease that suits the size of the cluster, or zero if the configured one does. New sessions get it.
    AdviseLease(Duration),
    /// Records for each of these sessions whether its beats are late.
    NoteLate(Vec<(NodeName, SessionId, bool)>),
    /// Ends several sessions before any of their children is placed, so that no child goes to one of these nodes.
    EndSessions(Vec<(NodeName, SessionId, EndProof)>),
    /// Drops the oldest kept results, because the voters have memory only for this many bytes of them.
    TrimResults(u64),
}

/// Numbers above all that a cluster can have used before its data folders were restored from a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NumberFloor {
    /// The lowest incarnation that the cluster may use from now on.
    pub incarnation: u64,
    /// The same for the numbers of messages.
    pub message: u64,
}

/// The proof that the children of a session have stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndProof {
    /// The guard has reported that it killed all children. The text says how the node's process ended.
    Obituary(String),
    /// The lease and its safety margin have passed. The guard kills the children before the lease ends.
    Lease,
    /// The lease has expired, so the guard has killed the children. The value is how long the node has at least failed
    /// to renew the lease. This variant needs version 7 of the state machine, and older ones use [`Self::Lease`].
    Silence(Duration),
}

/// The result of applying one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The answer for the proposer of the command.
    pub outcome: Outcome,
    /// The events that the command caused. They serve logs, metrics and users, and trigger no action.
    pub events: Vec<Event>,
}

/// The answer to a command.
pub type Outcome = Result<Done, Rejection>;

/// The answer to a command that succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Done {
    /// The cluster time was advanced.
    Ticked,
    /// The client's change was applied.
    Changed(Changed),
    /// The session with this id was granted.
    Granted(SessionId),
    /// The session has ended.
    Ended,
    /// Observations up to this number are applied.
    Observed(u64),
    /// The cluster now follows this version of the rules.
    Rules(u32),
}

/// A record of something that happened in the cluster, as `pando events` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The sequence number of the event. It counts from 1, without gaps.
    pub number: u64,
    /// The cluster time of the event.
    pub at: Duration,
    /// Wall-clock time in milliseconds since the Unix epoch.
    pub wall: u64,
    /// The member that the event is about.
    pub path: Option<Path>,
    /// The node that the event is about.
    pub node: Option<NodeName>,
    /// The kind of the event.
    pub kind: EventKind,
    /// The text of the event, if version 6 or earlier of the state machine recorded it. It is empty if the event has
    /// `facts`. Call [`Self::sentence`] to get the text of any event.
    pub stored_text: String,
    /// The author of the request that caused the event.
    #[serde(default, with = "added::EventAuthor")]
    pub by: Option<Arc<str>>,
    /// Whether the event comes from a frequent kind of request, such as scaling. The cluster keeps only a limited
    /// number of events, and these routine ones never push out the events of other requests.
    #[serde(default, with = "added::EventIsRoutine")]
    pub is_routine: bool,
    /// The values from which the text of the event is formatted when it is read.
    #[serde(default, with = "added::EventValues")]
    pub facts: Option<Box<EventFacts>>,
    /// Whether the event reports a run that has failed. The cluster keeps such an event longer.
    #[serde(default, with = "added::EventIsCrash")]
    pub is_crash: bool,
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
    /// The root of a tree exhausted its restart budget.
    TreeFailed = "tree_failed",
    /// An operator cleared a failed tree.
    TreeCleared = "tree_cleared",
    /// A supervisor exhausted its restart budget.
    Escalated = "escalated",
    /// A supervisor is up again.
    SupervisorStarted = "supervisor_started",
    /// A supervisor shut down through `auto_shutdown`, because its children that are marked `significant` had ended.
    SupervisorEnded = "supervisor_ended",
    /// A run was assigned to a node.
    ChildAssigned = "child_assigned",
    /// A run was started.
    ChildStarted = "child_started",
    /// A run is ready.
    ChildReady = "child_ready",
    /// A run ended.
    ChildExited = "child_exited",
    /// A child began to wait for a node. If many children of a tree do so at once, one event for the root covers them.
    ChildWaiting = "child_waiting",
    /// An operator stopped a member.
    MemberStopped = "member_stopped",
    /// An operator let a member start.
    MemberStarted = "member_started",
    /// An operator restarted a member.
    MemberRestarted = "member_restarted",
    /// A node got a session.
    NodeUp = "node_up",
    /// A node reported that it is shutting down.
    NodeLeaving = "node_leaving",
    /// A node finished its shutdown, and runs no children any more.
    NodeLeft = "node_left",
    /// A node's session ended without an orderly shutdown.
    NodeLost = "node_lost",
    /// The rules have a new version.
    RulesRaised = "rules_raised",
    /// A member of a group ended, so other members are stopped and restarted with it.
    GroupRestarts = "group_restarts",
    /// All members of a group have started, each after the one before was ready.
    GroupStarted = "group_started",
    /// An operator drains a node.
    NodeDrained = "node_drained",
    /// A drained node accepts children again.
    NodeUndrained = "node_undrained",
    /// An operator removed a node that was gone.
    NodeRemoved = "node_removed",
    /// An operator stopped a member and marked it as dangerous to its nodes.
    MemberQuarantined = "member_quarantined",
    /// The state machine panicked on a timer or other due work, and skipped that work. This is a bug in Pando.
    RulePanicked = "rule_panicked",
    /// The node of a run that survives a disconnect fell silent. The run may still be alive, so it is not replaced yet.
    ChildUnreachable = "child_unreachable",
    /// The node of an unreachable run came back, and the run is still alive.
    ChildReachable = "child_reachable",
    /// A message was set aside as a dead letter.
    MessageDead = "message_dead",
    /// A worker became sick: it failed or crashed on `suspect_after` different messages in a row.
    WorkerSick = "worker_sick",
    /// A sick worker handled a message or was replaced, and is no longer sick.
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
    /// Another node became the leader.
    LeaderElected = "leader_elected",
    /// A node joined or left the Raft group, or gained or lost its vote.
    MemberChanged = "member_changed",
    /// An operator created a token.
    TokenCreated = "token_created",
    /// An operator revoked a token.
    TokenRevoked = "token_revoked",
    /// Somebody has asked to delete a tree or a dynamic child, or to purge a mailbox, and that is not complete yet.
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
    /// A cron schedule has missed or skipped a due time, or its next time cannot be computed.
    ScheduleDisturbed = "schedule_disturbed",
    /// A child was added to a template.
    ChildSpawned = "child_spawned",
    /// A child that was started on demand has ended for good, and was removed from its tree.
    ChildGone = "child_gone",
    /// The run of a job has failed, and no retry is left.
    JobFailed = "job_failed",
    /// An operator paused the schedule of a job.
    JobPaused = "job_paused",
    /// An operator resumed the schedule of a job.
    JobResumed = "job_resumed",
    /// An admin revoked the certificates of a name.
    CertificateRevoked = "certificate_revoked",
    /// An operator set the state of keys.
    StateSet = "state_set",
    /// An operator let messages skip their retry delay.
    MessagesRetried = "messages_retried",
    /// An operator changed where a child stays.
    ChildRehomed = "child_rehomed",
    /// An admin ran a command like a child.
    CommandExecuted = "command_executed",
    /// A failed tree or held child is tried again.
    RecoveryStarted = "recovery_started",
    /// Such a try has failed.
    RecoveryFailed = "recovery_failed",
    /// Such a try has lasted.
    RecoveryFinished = "recovery_finished",
    /// A command or a new spec has ended the tries.
    RecoveryCancelled = "recovery_cancelled",
    /// A child with `place.stay` has returned to its path, but not to the folder that it had left.
    ChildStartedAfresh = "child_started_afresh",
}

/// The leader and the members of the Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedLeadership {
    /// The leader, or `None` if none has been reported yet.
    pub leader: Option<NodeName>,
    /// The nodes that receive the log, each with whether it votes.
    pub members: BTreeMap<NodeName, bool>,
}
