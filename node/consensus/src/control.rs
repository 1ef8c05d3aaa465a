//! The handle through which the rest of the node proposes commands, proves leadership and watches the replicated state.
//!
//! The tasks in [`crate::raft`] serve the handle, so its users never call openraft. An agent has no such handle.

mod node_changes;
mod published;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use pando_node_host::builds::Builds;
use pando_protocol::ids::NodeName;
use pando_protocol::mail::NewMessage;
use pando_protocol::message::{MemberChange, Write};
use pando_protocol::operation::Operation;
use pando_protocol::service::RoutingTable;
use pando_protocol::session::{Member, Members};
use pando_protocol::view::{MemberRow, VoterRow};
use pando_supervision::{Cluster, Command, Outcome};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;

pub use self::node_changes::NodeChanges;
pub use self::published::{EVENT_BACKLOG, EventFeed, Published};
use crate::instruments::Instruments;
use crate::storage::format::StoredMembership;
pub use crate::storage::retention::OnDisk;

/// The capacity of each queue to the proposer. If a queue is full, its callers wait.
const PROPOSALS_WAITING: usize = 8_192;
/// The number of membership changes that may wait while an earlier one is in progress.
const CHANGES_WAITING: usize = 16;
/// The capacity of the queue of requests for a proof of leadership.
const PROOFS_WAITING: usize = 4_096;
/// The capacity of the queue of [`RaftQuestion`]s.
const QUESTIONS_WAITING: usize = 64;

/// The handle to the replicated state of a voter. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Control {
    /// The name of this node.
    pub own: NodeName,
    /// The queue to the proposer for all commands except new messages.
    proposals: mpsc::Sender<Proposal>,
    /// The queue to the proposer for new messages to mailboxes.
    pub mail: MailLane,
    /// The queue of requests for a proof of leadership.
    proofs: mpsc::Sender<ProofRequest>,
    /// Checks whether a majority has recently answered this leader, which is proof enough for a write.
    quorum_check: QuorumCheck,
    /// The queue of requests that list members or transfer leadership.
    questions: mpsc::Sender<RaftQuestion>,
    /// The queue of requests that change the members of the Raft group.
    changes: mpsc::Sender<ChangeRequest>,
    /// The replicated state. It is published after each entry, before the entry's proposer gets its answer.
    pub published: watch::Receiver<Published>,
    /// The current leader and this node's role, as far as this node knows them.
    pub leadership: watch::Receiver<Leadership>,
    /// Signals the changes of the state that concern one node.
    pub node_changes: NodeChanges,
    /// The events of the entries that this voter applies.
    pub events: EventFeed,
    /// The durations of this voter's commits, syncs and snapshots, for the metrics.
    pub instruments: Instruments,
    /// The sizes of this voter's log and snapshot.
    pub on_disk: watch::Receiver<OnDisk>,
    /// The build of Pando that each node runs.
    pub builds: Builds,
    /// The routing table of the services. This voter updates it only while it leads.
    pub routes: watch::Sender<Arc<RoutingTable>>,
}

/// The ends of a [`Control`]'s channels that the Raft tasks serve.
#[derive(Debug)]
pub struct ControlEnds {
    /// Receives all commands except new messages.
    pub proposals: mpsc::Receiver<Proposal>,
    /// Receives the commands that send messages to mailboxes.
    pub mail: mpsc::Receiver<Proposal>,
    /// Receives the requests for a proof of leadership.
    pub proofs: mpsc::Receiver<ProofRequest>,
    /// Receives the requests that list members or transfer leadership.
    pub questions: mpsc::Receiver<RaftQuestion>,
    /// Receives the requests that change the members.
    pub changes: mpsc::Receiver<ChangeRequest>,
    /// Publishes the current leader and this node's role.
    pub leadership: watch::Sender<Leadership>,
    /// Publishes the sizes of the log and the snapshot.
    pub on_disk: watch::Sender<OnDisk>,
}

/// A command on its way into the log.
#[derive(Debug)]
pub struct Proposal {
    /// The command.
    pub command: Command,
    /// The length of the encoded command, in bytes.
    pub bytes: usize,
    /// The [`Leadership::epoch`] in which the command may be written. `None` allows any epoch.
    pub epoch: Option<u64>,
    /// Receives the outcome of the command, once this node has applied it.
    pub reply: oneshot::Sender<Result<Outcome, NotProposed>>,
    /// The proposal's share of a byte budget of the [`MailLane`]. It is released when the proposal is answered or
    /// dropped.
    pub permit: Option<OwnedSemaphorePermit>,
}

impl Proposal {
    /// Creates a proposal and the receiver of its outcome. The command is measured here, on the caller's thread, to
    /// save the proposer that work.
    pub fn new(command: Command, epoch: Option<u64>) -> (Self, oneshot::Receiver<Result<Outcome, NotProposed>>) {
        // The proposer refuses a command that cannot be encoded as too large.
        let bytes = pando_protocol::codec::encoded_length(&command).unwrap_or(usize::MAX);
        let (reply, outcome) = oneshot::channel();
        (Self { command, bytes, epoch, reply, permit: None }, outcome)
    }

    /// Whether the command sends messages to a mailbox. The proposer writes such commands after all others.
    pub fn is_message(&self) -> bool {
        mail_bytes(&self.command).is_some()
    }

    /// Whether the command is a client's write whose caller has given up. Other commands must be written even if nobody
    /// waits for their outcome.
    pub fn is_abandoned(&self) -> bool {
        matches!(self.command, Command::Write(_)) && self.reply.is_closed()
    }
}

/// A separate queue to the proposer for new messages, so that supervision never waits behind mail (see
/// `docs/design.md#mailboxes`). It also holds the byte budgets of proposals. At most 8 MiB of messages and settlements
/// are in flight, and further senders wait.
///
/// Settlements use the ordinary queue, because they must stay in order with the other observations of their runner.
/// They have a budget of their own, so that a runner never waits behind the senders of messages. That budget is small,
/// so that the report of an exit never waits behind many settlements.
#[derive(Debug, Clone)]
pub struct MailLane {
    sender: mpsc::Sender<Proposal>,
    message_budget: Arc<Semaphore>,
    settlement_budget: Arc<Semaphore>,
    write_budget: Arc<Semaphore>,
}

impl MailLane {
    /// Creates the queue and its receiver.
    pub(crate) fn new() -> (Self, mpsc::Receiver<Proposal>) {
        let (sender, receiver) = mpsc::channel(PROPOSALS_WAITING);
        let message_budget = Arc::new(Semaphore::new(MESSAGE_BUDGET_KIB));
        let settlement_budget = Arc::new(Semaphore::new(SETTLEMENT_BUDGET_KIB));
        let write_budget = Arc::new(Semaphore::new(WRITE_BUDGET_KIB));
        (Self { sender, message_budget, settlement_budget, write_budget }, receiver)
    }

    /// The bytes of the messages and settlements that are in flight. Each proposal is rounded up to whole KiB.
    fn bytes(&self) -> u64 {
        let taken = (MESSAGE_BUDGET_KIB + SETTLEMENT_BUDGET_KIB)
            .saturating_sub(self.message_budget.available_permits() + self.settlement_budget.available_permits());
        taken as u64 * PERMIT_BYTES
    }

    /// Queues a proposal with `bytes` of messages, once the budget for messages allows it.
    pub async fn send(&self, mut proposal: Proposal, bytes: u64) {
        proposal.permit = reserve(&self.message_budget, bytes, MESSAGE_BUDGET_KIB).await;
        _ = self.sender.send(proposal).await;
    }

    /// Reserves `bytes` of the budget for settlements, and waits if that is used up.
    pub fn reserve_for_settlements(
        &self,
        bytes: u64,
    ) -> impl Future<Output = Option<OwnedSemaphorePermit>> + Send + use<> {
        let budget = self.settlement_budget.clone();
        async move { reserve(&budget, bytes, SETTLEMENT_BUDGET_KIB).await }
    }
}

/// Reserves `bytes` of a budget that has `most` permits. A larger request takes the whole budget.
async fn reserve(budget: &Arc<Semaphore>, bytes: u64, most: usize) -> Option<OwnedSemaphorePermit> {
    let permits = usize::try_from(bytes.div_ceil(PERMIT_BYTES)).unwrap_or(most).clamp(1, most);
    // The semaphore is never closed, so this cannot fail.
    budget.clone().acquire_many_owned(u32::try_from(permits).unwrap_or(u32::MAX)).await.ok()
}

/// The bytes that one permit of a budget stands for.
const PERMIT_BYTES: u64 = 1 << 10;
/// The budget for new messages, in KiB. These 5 MiB are more than fit into one log entry.
const MESSAGE_BUDGET_KIB: usize = 5 << 10;
/// The budget for settlements, in KiB. These 3 MiB hold three of the largest batches that a runner sends.
const SETTLEMENT_BUDGET_KIB: usize = 3 << 10;
/// The budget for all other writes of clients, in KiB. Further writes wait in their callers. There they count against
/// the memory limit, and they are dropped if the caller gives up.
const WRITE_BUDGET_KIB: usize = 8 << 10;

/// A request for a proof that this node still leads.
#[derive(Debug)]
pub struct ProofRequest {
    /// The kind of proof that the caller needs.
    pub proof_kind: Proof,
    /// Receives `true` once a majority has answered a round of heartbeats that began after the request, and this node
    /// has applied the entries that the kind of proof requires. Receives `false` if the proof fails.
    pub reply: oneshot::Sender<bool>,
}

/// Checks whether a majority has recently answered this leader. A write can use it without waking Raft's thread.
#[derive(Clone)]
pub struct QuorumCheck(Arc<dyn Fn() -> bool + Send + Sync>);

impl QuorumCheck {
    /// Creates a check that calls this function.
    pub fn new(check: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(check))
    }
}

impl fmt::Debug for QuorumCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("QuorumCheck")
    }
}

/// A kind of proof that this node still leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// A majority answers the next regular round of heartbeats, which serves all waiting requests. Beats use this
    /// proof. The newest entries of this leader may not be applied yet.
    NextHeartbeat,
    /// Like [`Self::NextHeartbeat`], but the leader starts a round of heartbeats at once. The beats of a large cluster use
    /// this proof.
    ImmediateHeartbeat,
    /// A majority answers a round of heartbeats that starts at once, and all committed entries are applied. Reads use
    /// this proof.
    Linearizable,
    /// A majority has answered recently. If it has not, this works like [`Self::Linearizable`]. Writes use this proof, although
    /// they are safe without one. It makes a leader without a majority refuse a write, instead of leaving the outcome
    /// unknown.
    RecentHeartbeat,
}

/// A request that lists the members of the Raft group, or that transfers leadership.
#[derive(Debug)]
pub enum RaftQuestion {
    /// Lists the voters, and how far each is behind the leader.
    Voters(oneshot::Sender<Vec<VoterRow>>),
    /// Lists all members, including learners.
    Members(oneshot::Sender<Vec<MemberRow>>),
    /// Transfers leadership from this node to another voter.
    Transfer {
        /// The new leader. `None` chooses the voter with the most complete log.
        to: Option<NodeName>,
        /// Receives the name of the new leader, or an error message with advice.
        reply: oneshot::Sender<Result<NodeName, String>>,
    },
}

/// A request to the leader's membership task to add, promote or remove a member.
#[derive(Debug)]
pub struct ChangeRequest {
    /// The requested change.
    pub change: MemberChange,
    /// Receives whether the membership was changed, or the error.
    pub reply: oneshot::Sender<Result<bool, NotChanged>>,
}

/// The reason why a membership change has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotChanged {
    /// This node does not lead, or no longer does. The caller should ask another node.
    #[error("this node does not lead")]
    NotLeader,
    /// The membership may or may not have changed. The caller may repeat the request.
    #[error("the outcome of a change of members is not known: {0}")]
    Unknown(String),
    /// The change was refused. The text says why, and what to do.
    #[error("{0}")]
    Refused(String),
}

/// The members of a stored membership, or `None` before the first one. During a change, the voters of both the old and
/// the new configuration count as voters.
pub fn members_of(stored: &StoredMembership) -> Option<Members> {
    let index = stored.log_id().as_ref()?.index;
    let membership = stored.membership();
    let voters: Vec<_> = membership.voter_ids().collect();
    let member = |(id, node): (&u64, &crate::types::Voter)| {
        let name = node.name.clone()?;
        Some(Member { name, raft_id: *id, address: node.address.clone(), votes: voters.contains(id) })
    };
    Some(Members { index, members: membership.nodes().filter_map(member).collect() })
}

/// The bytes of the messages that a command sends to a mailbox, or `None` if it is another kind of command.
fn mail_bytes(command: &Command) -> Option<u64> {
    match command {
        Command::Write(write) if let Operation::Send { messages, .. } = write.change.operation() => {
            Some(messages.iter().map(NewMessage::weight).sum())
        }
        Command::Write(_)
        | Command::Tick
        | Command::SendDue { .. }
        | Command::GrantSession(_)
        | Command::GrantKnownSession { .. }
        | Command::RestartCountdowns
        | Command::EndSession { .. }
        | Command::Observe { .. }
        | Command::RaiseRules(_)
        | Command::Stand(_)
        | Command::Identify(_)
        | Command::NodeKnows { .. } => None,
    }
}

/// The reason why a proposed command has no outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotProposed {
    /// This node does not lead, so the command was not written.
    #[error("this node does not lead")]
    NotLeader,
    /// This node lost its leadership during the request. The command may or may not be applied.
    #[error("leadership was lost during the request")]
    Unknown,
}

/// The current leader and this node's role, as far as this node knows them.
#[derive(Debug, Clone, PartialEq)]
pub struct Leadership {
    /// The leader, if one is known. A leading node sets this to `None` once no majority has answered it for twice the
    /// longest election timeout, because the other voters may have elected a new leader by then.
    pub leader: Option<Leader>,
    /// The current Raft term.
    pub term: u64,
    /// Whether this node leads and has applied the first entry of its own term. It may still have lost its majority.
    pub leads: bool,
    /// The number of times that this process has become the leader. It tells two consecutive leaderships apart.
    pub epoch: u64,
    /// Whether this node is a voter, or will be one once the cluster is created. It is false for a learner, a removed
    /// voter and a node that waits to be added. Such a node answers no request from its own state, which may stay
    /// outdated forever.
    pub votes: bool,
    /// The time since which no leader is known, or `None` if one is. On a leader that has lost its majority, it is the
    /// time of that majority's last answer.
    pub without_since: Option<Instant>,
}

/// The name and the address of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    /// The name of the leader.
    pub name: NodeName,
    /// The address of the leader, as `host:port`.
    pub address: String,
}

impl Control {
    /// A handle that knows no leader yet, and the ends from which it is served.
    pub fn new(
        own: NodeName,
        published: watch::Receiver<Published>,
        events: EventFeed,
        instruments: Instruments,
        quorum_check: QuorumCheck,
    ) -> (Self, ControlEnds) {
        let (proposals, proposed) = mpsc::channel(PROPOSALS_WAITING);
        let (mail, mailed) = MailLane::new();
        let (proofs, to_prove) = mpsc::channel(PROOFS_WAITING);
        let (questions, asked) = mpsc::channel(QUESTIONS_WAITING);
        let (changes, wanted) = mpsc::channel(CHANGES_WAITING);
        let without_since = Some(Instant::now());
        let unknown = Leadership { leader: None, term: 0, leads: false, epoch: 0, votes: true, without_since };
        let ends = ControlEnds {
            proposals: proposed,
            mail: mailed,
            proofs: to_prove,
            questions: asked,
            changes: wanted,
            leadership: watch::Sender::new(unknown),
            on_disk: watch::Sender::default(),
        };
        let control = Self {
            own,
            proposals,
            mail,
            proofs,
            quorum_check,
            questions,
            changes,
            published,
            leadership: ends.leadership.subscribe(),
            node_changes: NodeChanges::default(),
            events,
            instruments,
            on_disk: ends.on_disk.subscribe(),
            builds: Builds::default(),
            routes: watch::Sender::default(),
        };
        (control, ends)
    }

    /// A clone of the current state.
    pub fn cluster(&self) -> Cluster {
        self.published.borrow().cluster.clone()
    }

    /// Returns the number of commands that wait for the proposer, not counting new messages, and the bytes of the
    /// messages and settlements that are in flight.
    pub fn waiting(&self) -> (u64, u64) {
        let proposals = PROPOSALS_WAITING.saturating_sub(self.proposals.capacity());
        (proposals as u64, self.mail.bytes())
    }

    /// Whether this node leads and has applied its own first entry.
    pub fn leads(&self) -> bool {
        self.leadership.borrow().leads
    }

    /// Waits until this node leads while the state follows an older version of the rules than `known`, and returns that
    /// version. The version never goes back, so this checks again only when the leadership changes.
    pub async fn leads_by_rules_below(&self, known: u32) -> u32 {
        let mut leadership = self.leadership.clone();
        loop {
            let leads = leadership.borrow_and_update().leads;
            let version = self.published.borrow().cluster.head.rules;
            if leads && version < known {
                return version;
            }
            if leadership.changed().await.is_err() {
                return std::future::pending().await; // The node is stopping.
            }
        }
    }

    /// The epoch of this node's leadership, or `None` if it does not lead. See [`Leadership::epoch`].
    pub fn leader_epoch(&self) -> Option<u64> {
        let leadership = self.leadership.borrow();
        leadership.leads.then_some(leadership.epoch)
    }

    /// Whether this node is a voter: see [`Leadership::votes`].
    pub fn votes(&self) -> bool {
        self.leadership.borrow().votes
    }

    /// Queues a command for the proposer, and returns the receiver of its outcome. Commands keep their order. `permit`
    /// is the share of a byte budget that the caller has reserved for the command.
    pub async fn submit(
        &self,
        command: Command,
        permit: Option<OwnedSemaphorePermit>,
    ) -> oneshot::Receiver<Result<Outcome, NotProposed>> {
        let (proposal, outcome) = Proposal::new(command, None);
        _ = self.proposals.send(Proposal { permit, ..proposal }).await;
        outcome
    }

    /// Works like [`Self::propose_in`], but returns the receiver of the outcome instead of waiting for it.
    pub async fn submit_in(&self, epoch: u64, command: Command) -> oneshot::Receiver<Result<Outcome, NotProposed>> {
        self.send(command, Some(epoch)).await
    }

    /// Queues a client's write for the proposer, behind earlier ones, and returns the receiver of its outcome.
    pub async fn submit_write(&self, write: Write) -> oneshot::Receiver<Result<Outcome, NotProposed>> {
        self.send(Command::Write(write), None).await
    }

    /// Puts a command into the log and waits until it is applied here.
    ///
    /// If the node stops meanwhile, the error is [`NotProposed::Unknown`].
    pub async fn propose(&self, command: Command) -> Result<Outcome, NotProposed> {
        self.send(command, None).await.await.unwrap_or(Err(NotProposed::Unknown))
    }

    /// Works like [`Self::propose`] for a command that is valid only in the leadership `epoch` of this node. If that
    /// leadership is over, the error is [`NotProposed::NotLeader`].
    pub async fn propose_in(&self, epoch: u64, command: Command) -> Result<Outcome, NotProposed> {
        self.send(command, Some(epoch)).await.await.unwrap_or(Err(NotProposed::Unknown))
    }

    async fn send(&self, command: Command, epoch: Option<u64>) -> oneshot::Receiver<Result<Outcome, NotProposed>> {
        let mail = mail_bytes(&command);
        let (mut proposal, outcome) = Proposal::new(command, epoch);
        if mail.is_none() && matches!(proposal.command, Command::Write(_)) {
            proposal.permit = reserve(&self.mail.write_budget, proposal.bytes as u64, WRITE_BUDGET_KIB).await;
        }
        // If the proposer has ended, the reply channel is dropped, and the receiver reports that.
        match mail {
            Some(bytes) => self.mail.send(proposal, bytes).await,
            None => _ = self.proposals.send(proposal).await,
        }
        outcome
    }

    /// Proves that this node still leads, and returns whether that succeeded. See [`Proof`] for the kinds of proof.
    pub async fn prove(&self, proof_kind: Proof) -> bool {
        (proof_kind == Proof::RecentHeartbeat && (self.quorum_check.0)())
            || self.request_proof(proof_kind).await.await.unwrap_or(false)
    }

    /// Requests a proof of leadership, and returns the receiver of the result. A closed channel means "not proven".
    pub async fn request_proof(&self, proof_kind: Proof) -> oneshot::Receiver<bool> {
        let (reply, proven) = oneshot::channel();
        _ = self.proofs.send(ProofRequest { proof_kind, reply }).await;
        proven
    }

    /// The voters, as this node knows them.
    pub async fn voters(&self) -> Vec<VoterRow> {
        let (reply, voters) = oneshot::channel();
        _ = self.questions.send(RaftQuestion::Voters(reply)).await;
        voters.await.unwrap_or_default()
    }

    /// Voters and learners, as this node knows them.
    pub async fn members(&self) -> Vec<MemberRow> {
        let (reply, members) = oneshot::channel();
        _ = self.questions.send(RaftQuestion::Members(reply)).await;
        members.await.unwrap_or_default()
    }

    /// Adds, promotes or removes a member of the Raft group, and returns whether the membership has changed. Only the
    /// leader can do that, and it makes one change at a time.
    pub async fn change_members(&self, change: MemberChange) -> Result<bool, NotChanged> {
        let (reply, changed) = oneshot::channel();
        _ = self.changes.send(ChangeRequest { change, reply }).await;
        changed.await.unwrap_or_else(|_| Err(NotChanged::Unknown("the node is stopping".into())))
    }

    /// Transfers leadership from this node to `to`, or else to the voter with the most complete log. Returns the new
    /// leader, or an error message with advice.
    pub async fn transfer(&self, to: Option<NodeName>) -> Result<NodeName, String> {
        let (reply, moved) = oneshot::channel();
        _ = self.questions.send(RaftQuestion::Transfer { to, reply }).await;
        moved.await.unwrap_or_else(|_| Err("the node is stopping".into()))
    }

    /// Waits until a leader is known, at most `limit`.
    pub async fn leader_within(&self, limit: Duration) -> Option<Leader> {
        let mut leadership = self.leadership.clone();
        let known = async move {
            match leadership.wait_for(|leadership| leadership.leader.is_some()).await {
                Ok(leadership) => leadership.leader.clone(),
                Err(_) => None,
            }
        };
        tokio::time::timeout(limit, known).await.unwrap_or(None)
    }
}
