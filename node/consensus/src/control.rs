//! The handle by which the other rooms reach the replicated state: propose, prove, watch.
//!
//! The raft room answers it; nobody else names openraft's Raft. A node that is an agent has none.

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

/// Proposals that may wait for the proposer; more wait in their callers.
const PROPOSALS_WAITING: usize = 8_192;
/// Changes of members that may wait for the one before.
const CHANGES_WAITING: usize = 16;
/// Proofs that may wait to be taken up.
const PROOFS_WAITING: usize = 4_096;
/// Questions about Raft that may wait for their answers.
const QUESTIONS_WAITING: usize = 64;

/// Propose, prove, watch. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Control {
    /// This node.
    pub own: NodeName,
    /// Where commands go.
    proposals: mpsc::Sender<Proposal>,
    /// Where messages for mailboxes go.
    pub mail: MailLane,
    /// Where proofs of leadership are asked for.
    proofs: mpsc::Sender<ProofRequest>,
    /// The proof that is enough for writes.
    is_followed: IsFollowed,
    /// Where questions about Raft itself go.
    questions: mpsc::Sender<RaftQuestion>,
    /// Where changes of who takes part in Raft go.
    changes: mpsc::Sender<ChangeRequest>,
    /// The state, published after each entry and before its proposer is answered.
    pub published: watch::Receiver<Published>,
    /// Who leads, as this node knows it.
    pub leadership: watch::Receiver<Leadership>,
    /// Signals the changes of the state that concern one node.
    pub node_changes: NodeChanges,
    /// What happens.
    pub events: EventFeed,
    /// How long this voter's own work takes.
    pub instruments: Instruments,
    /// What this voter keeps on disk.
    pub on_disk: watch::Receiver<OnDisk>,
    /// Which program each node runs.
    pub builds: Builds,
    /// Where the services run, as of the last time that this voter led.
    pub routes: watch::Sender<Arc<RoutingTable>>,
}

/// The other ends of the channels in a [`Control`].
#[derive(Debug)]
pub struct ControlEnds {
    /// The commands.
    pub proposals: mpsc::Receiver<Proposal>,
    /// The messages for mailboxes.
    pub mail: mpsc::Receiver<Proposal>,
    /// The requests for proofs of leadership.
    pub proofs: mpsc::Receiver<ProofRequest>,
    /// The questions about Raft.
    pub questions: mpsc::Receiver<RaftQuestion>,
    /// The changes of members.
    pub changes: mpsc::Receiver<ChangeRequest>,
    /// Publishes who leads.
    pub leadership: watch::Sender<Leadership>,
    /// Publishes what is on disk.
    pub on_disk: watch::Sender<OnDisk>,
}

/// A command on its way into the log.
#[derive(Debug)]
pub struct Proposal {
    /// The command.
    pub command: Command,
    /// The length of its encoding.
    pub bytes: usize,
    /// The only leadership of this node, by [`Leadership::round`], in which it may be written; `None`: in any.
    pub round: Option<u64>,
    /// Where its outcome goes, once it is applied here.
    pub reply: oneshot::Sender<Result<Outcome, NotProposed>>,
    /// Its share of the room for messages, results or other writes. The proposal holds it until it is answered or dropped.
    pub room: Option<OwnedSemaphorePermit>,
}

impl Proposal {
    /// A proposal and the receiver of its outcome. The caller's thread measures the command, which spares the proposer.
    pub fn new(command: Command, round: Option<u64>) -> (Self, oneshot::Receiver<Result<Outcome, NotProposed>>) {
        // The proposer refuses a command that cannot be encoded as too large.
        let bytes = pando_protocol::codec::encoded_length(&command).unwrap_or(usize::MAX);
        let (reply, outcome) = oneshot::channel();
        (Self { command, bytes, round, reply, room: None }, outcome)
    }

    /// Whether it puts messages into a mailbox: it goes behind all that does not.
    pub fn is_message(&self) -> bool {
        mail_bytes(&self.command).is_some()
    }

    /// Whether it is a write whose caller has given up. Nobody needs to wait for other commands.
    pub fn is_abandoned(&self) -> bool {
        matches!(self.command, Command::Write(_)) && self.reply.is_closed()
    }
}

/// The lane of messages beside the one of all other commands, so that supervision never queues behind mail (`docs/design.md#mailboxes`): at
/// most 8 MiB of it are in flight; more waits in those who send.
///
/// What runners say of messages keeps its place among all that they say, so it goes where that goes. Its room is one of its own:
/// no runner waits behind all who send, and all of them together keep little before an exit.
#[derive(Debug, Clone)]
pub struct MailLane {
    sender: mpsc::Sender<Proposal>,
    room: Arc<Semaphore>,
    settled_room: Arc<Semaphore>,
    change_room: Arc<Semaphore>,
}

impl MailLane {
    /// A lane, and its other end.
    pub(crate) fn new() -> (Self, mpsc::Receiver<Proposal>) {
        let (sender, receiver) = mpsc::channel(PROPOSALS_WAITING);
        let (room, settled_room) = (Arc::new(Semaphore::new(MAIL_ROOM)), Arc::new(Semaphore::new(SETTLED_ROOM)));
        (Self { sender, room, settled_room, change_room: Arc::new(Semaphore::new(CHANGE_ROOM)) }, receiver)
    }

    /// The bytes that are on their way, to a KiB.
    fn bytes(&self) -> u64 {
        let taken = (MAIL_ROOM + SETTLED_ROOM)
            .saturating_sub(self.room.available_permits() + self.settled_room.available_permits());
        taken as u64 * MAIL_PIECE
    }

    /// Sends messages on their way, once there is room for them.
    pub async fn send(&self, mut proposal: Proposal, bytes: u64) {
        proposal.room = room_in(&self.room, bytes, MAIL_ROOM).await;
        _ = self.sender.send(proposal).await;
    }

    /// Waits for room for what a runner says of messages.
    pub fn settled_room(&self, bytes: u64) -> impl Future<Output = Option<OwnedSemaphorePermit>> + Send + use<> {
        let room = self.settled_room.clone();
        async move { room_in(&room, bytes, SETTLED_ROOM).await }
    }
}

/// Room for so many bytes; all of it for what is larger.
async fn room_in(room: &Arc<Semaphore>, bytes: u64, most: usize) -> Option<OwnedSemaphorePermit> {
    let pieces = usize::try_from(bytes.div_ceil(MAIL_PIECE)).unwrap_or(most).clamp(1, most);
    // It is never closed.
    room.clone().acquire_many_owned(u32::try_from(pieces).unwrap_or(u32::MAX)).await.ok()
}

/// The room for messages is counted in pieces of so many bytes.
const MAIL_PIECE: u64 = 1 << 10;
/// Room for messages that are sent: 5 MiB, more than goes into one entry. Together with the other one: 8 MiB.
const MAIL_ROOM: usize = 5 << 10;
/// Room for what is said of messages: 3 MiB, three of a runner's largest words.
const SETTLED_ROOM: usize = 3 << 10;
/// Room for all other writes of clients: 8 MiB. Further ones wait in their callers, where they count against the memory limit,
/// and they vanish if their callers give up.
const CHANGE_ROOM: usize = 8 << 10;

/// A question whether this node leads now.
#[derive(Debug)]
pub struct ProofRequest {
    /// How soon the proof must be had.
    pub urgency: Urgency,
    /// Answered *true* once a round that began after the question proved that a majority follows, and everything committed
    /// before it is applied here; *false* where that cannot be had.
    pub reply: oneshot::Sender<bool>,
}

/// Tells whether a majority has answered this leader of late. A write asks it without waking Raft's thread.
#[derive(Clone)]
pub struct IsFollowed(Arc<dyn Fn() -> bool + Send + Sync>);

impl IsFollowed {
    /// One that asks this function.
    pub fn by(look: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(look))
    }
}

impl fmt::Debug for IsFollowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IsFollowed")
    }
}

/// How soon a proof must be had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// By the next regular heartbeat round, which serves all who wait: for beats. Entries of this leader may not be applied yet.
    Regular,
    /// Like [`Self::Regular`], but by a round of its own: for the beats of a large cluster.
    Prompt,
    /// By a round of its own, now: for reads.
    Now,
    /// By what a majority answered of late, or else by a round of its own: for writes. They need no proof to be right, only one
    /// that tells a leader which has lost its majority to refuse, so that nobody has to wonder what became of them.
    OfLate,
}

/// A question about Raft itself.
#[derive(Debug)]
pub enum RaftQuestion {
    /// The voters, and how far behind the leader each is.
    Voters(oneshot::Sender<Vec<VoterRow>>),
    /// The members, learners included.
    Members(oneshot::Sender<Vec<MemberRow>>),
    /// Moves leadership, from this node, to a voter or to the one whose log is furthest.
    Transfer {
        /// To whom.
        to: Option<NodeName>,
        /// The new leader, or why not and what to do.
        reply: oneshot::Sender<Result<NodeName, String>>,
    },
}

/// A change of who takes part in Raft, on its way to the leader's task for it.
#[derive(Debug)]
pub struct ChangeRequest {
    /// The change.
    pub change: MemberChange,
    /// Whether anything was changed.
    pub reply: oneshot::Sender<Result<bool, NotChanged>>,
}

/// Why the members are not as it was asked for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotChanged {
    /// This node does not lead, or not any more: another one is to be asked.
    #[error("this node does not lead")]
    NotLeader,
    /// It may or may not have been changed, and may be asked again.
    #[error("the outcome of a change of members is not known: {0}")]
    Unknown(String),
    /// Nothing was changed; why, and what to do.
    #[error("{0}")]
    Refused(String),
}

/// The members of a stored membership, voters of both sides of a change under way; `None` before the first.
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

/// What a command weighs that puts messages into a mailbox; `None` for any other.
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

/// Why a command has no outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotProposed {
    /// This node does not lead: nothing was written.
    #[error("this node does not lead")]
    NotLeader,
    /// Leadership was lost on the way: it may or may not be applied.
    #[error("leadership was lost during the request")]
    Unknown,
}

/// Who leads, as this node knows it.
#[derive(Debug, Clone, PartialEq)]
pub struct Leadership {
    /// The leader. On a node that leads: `None` once no majority has answered it for twice the longest election
    /// time-out, in which the others elect another one where they can.
    pub leader: Option<Leader>,
    /// The term.
    pub term: u64,
    /// Whether this node leads *and* has applied the first entry of its own leadership. It may have lost its majority.
    pub leads: bool,
    /// Counts the leaderships of this node, so that two in a row are told apart.
    pub round: u64,
    /// Whether this node is a voter, or will be one once the cluster begins. One that is none (it waits to be added, it is a
    /// learner, it was taken out) answers nothing from its own state: that may be old for good.
    pub votes: bool,
    /// Since when no leader is known: on a node that leads, when a majority answered it last.
    pub without_since: Option<Instant>,
}

/// The leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    /// Its name.
    pub name: NodeName,
    /// Where it answers.
    pub address: String,
}

impl Control {
    /// A handle that knows no leader yet, and the ends from which it is served.
    pub fn new(
        own: NodeName,
        published: watch::Receiver<Published>,
        events: EventFeed,
        instruments: Instruments,
        is_followed: IsFollowed,
    ) -> (Self, ControlEnds) {
        let (proposals, proposed) = mpsc::channel(PROPOSALS_WAITING);
        let (mail, mailed) = MailLane::new();
        let (proofs, to_prove) = mpsc::channel(PROOFS_WAITING);
        let (questions, asked) = mpsc::channel(QUESTIONS_WAITING);
        let (changes, wanted) = mpsc::channel(CHANGES_WAITING);
        let without_since = Some(Instant::now());
        let unknown = Leadership { leader: None, term: 0, leads: false, round: 0, votes: true, without_since };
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
            is_followed,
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

    /// The state as of now.
    pub fn cluster(&self) -> Cluster {
        self.published.borrow().cluster.clone()
    }

    /// How many commands wait for the proposer, messages aside; and how many bytes of messages are on their way into the log.
    pub fn waiting(&self) -> (u64, u64) {
        let proposals = PROPOSALS_WAITING.saturating_sub(self.proposals.capacity());
        (proposals as u64, self.mail.bytes())
    }

    /// Whether this node leads and has applied its own first entry.
    pub fn leads(&self) -> bool {
        self.leadership.borrow().leads
    }

    /// Waits until this node leads, and its state goes by rules of a lower version than `known`; gives that version. A state never
    /// goes back to older rules, so that only another leadership can make it so again.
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

    /// The leadership of this node, where it leads.
    pub fn led_round(&self) -> Option<u64> {
        let leadership = self.leadership.borrow();
        leadership.leads.then_some(leadership.round)
    }

    /// Whether this node is a voter: see [`Leadership::votes`].
    pub fn votes(&self) -> bool {
        self.leadership.borrow().votes
    }

    /// Sends a command to the proposer, in order, with the room that was had for it, and returns what will be its outcome.
    pub async fn submit(
        &self,
        command: Command,
        room: Option<OwnedSemaphorePermit>,
    ) -> oneshot::Receiver<Result<Outcome, NotProposed>> {
        let (proposal, outcome) = Proposal::new(command, None);
        _ = self.proposals.send(Proposal { room, ..proposal }).await;
        outcome
    }

    /// The same for a command that follows from what was seen in one leadership of this node: see [`Self::propose_in`].
    pub async fn submit_in(&self, round: u64, command: Command) -> oneshot::Receiver<Result<Outcome, NotProposed>> {
        self.send(command, Some(round)).await
    }

    /// Sends a write to the proposer, behind what was sent before, and returns what will be its outcome.
    pub async fn submit_write(&self, write: Write) -> oneshot::Receiver<Result<Outcome, NotProposed>> {
        self.send(Command::Write(write), None).await
    }

    /// Puts a command into the log and waits until it is applied here.
    ///
    /// # Errors
    /// [`NotProposed`]; *unknown* also where the node is about to stop.
    pub async fn propose(&self, command: Command) -> Result<Outcome, NotProposed> {
        self.send(command, None).await.await.unwrap_or(Err(NotProposed::Unknown))
    }

    /// The same for a command that follows from what was seen in one leadership of this node, and is false in any other.
    ///
    /// # Errors
    /// [`NotProposed::NotLeader`] where that leadership is over; else as [`Self::propose`].
    pub async fn propose_in(&self, round: u64, command: Command) -> Result<Outcome, NotProposed> {
        self.send(command, Some(round)).await.await.unwrap_or(Err(NotProposed::Unknown))
    }

    async fn send(&self, command: Command, round: Option<u64>) -> oneshot::Receiver<Result<Outcome, NotProposed>> {
        let mail = mail_bytes(&command);
        let (mut proposal, outcome) = Proposal::new(command, round);
        if mail.is_none() && matches!(proposal.command, Command::Write(_)) {
            proposal.room = room_in(&self.mail.change_room, proposal.bytes as u64, CHANGE_ROOM).await;
        }
        // A proposer that is gone drops the reply, and the receiver says so.
        match mail {
            Some(bytes) => self.mail.send(proposal, bytes).await,
            None => _ = self.proposals.send(proposal).await,
        }
        outcome
    }

    /// Whether this node leads now. See [`Urgency`] for what counts as proof.
    pub async fn prove(&self, urgency: Urgency) -> bool {
        (urgency == Urgency::OfLate && (self.is_followed.0)()) || self.ask_proof(urgency).await.await.unwrap_or(false)
    }

    /// Asks for such a proof and returns what will be its answer; no answer is none.
    pub async fn ask_proof(&self, urgency: Urgency) -> oneshot::Receiver<bool> {
        let (reply, proven) = oneshot::channel();
        _ = self.proofs.send(ProofRequest { urgency, reply }).await;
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

    /// Changes who takes part in Raft, as the leader: one change after the other. Says whether anything was changed.
    ///
    /// # Errors
    /// [`NotChanged`].
    pub async fn change_members(&self, change: MemberChange) -> Result<bool, NotChanged> {
        let (reply, changed) = oneshot::channel();
        _ = self.changes.send(ChangeRequest { change, reply }).await;
        changed.await.unwrap_or_else(|_| Err(NotChanged::Unknown("the node is stopping".into())))
    }

    /// Moves leadership from this node to `to`, or to the voter whose log is furthest.
    ///
    /// # Errors
    /// Why not, and what to do.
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
