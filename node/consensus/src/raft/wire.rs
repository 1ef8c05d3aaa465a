//! Defines Raft's messages on the wire, and their conversions to and from openraft's types.
//!
//! Openraft's own structs are never sent. They change between versions, and a positional format cannot skip unknown
//! fields. The types here only ever gain new variants and new messages, and each such change needs a new protocol name
//! in the TLS handshake (ALPN).
//!
//! ```text
//!   RaftAppend:  AppendHeader, Entry × entries  ──►     ◄── AppendAnswer, one for each header, in order
//!   RaftCall:    Envelope                       ──►     ◄── Result<Answer, String>
//!                Envelope of a Snapshot, Chunk … ─►     ◄── Progress …, the last one Installed or Failed
//! ```
//!
//! Every request that counts toward a majority names the Raft id of its receiver. A voter that lost its data folder
//! answers at the same address and under the same name, but with a new id. It must not acknowledge entries or vote
//! under its old id.

mod conversions;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_protocol::ids::NodeName;
use pando_protocol::session::Members;
use pando_supervision::Batch;
use serde::{Deserialize, Deserializer, Serialize};

pub use self::conversions::{
    append_answer, append_header, append_request, append_result, entry_frame, entry_in, transfer_answer,
    transfer_response,
};
use super::types::{self, RaftId};

/// The last entry and the membership of a snapshot.
pub type SnapshotMeta = openraft::storage::SnapshotMeta<types::CommittedLeaderId, types::Membership>;

/// A message that could be decoded, but whose content is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a Raft message makes no sense: {0}")]
pub struct InvalidMessage(String);

/// A term and its leader or candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TermLeader {
    /// The Raft term.
    pub term: u64,
    /// The Raft id of the leader or candidate.
    pub node: RaftId,
}

/// A position in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogId {
    /// The leader that wrote the entry.
    pub leader: TermLeader,
    /// The index of the entry, counted from 0.
    #[serde(deserialize_with = "possible_index")]
    pub index: u64,
}

/// Refuses the index `u64::MAX` in any message. No log reaches it, and the receiver would overflow when it computes the
/// next index.
fn possible_index<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    match u64::deserialize(deserializer)? {
        u64::MAX => Err(serde::de::Error::custom(format_args!(
            "no entry can have the index {}",
            u64::MAX
        ))),
        index => Ok(index),
    }
}

/// A voter's vote for a candidate in one term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The term and the candidate.
    pub leader: TermLeader,
    /// Whether a majority has granted the vote.
    pub committed: bool,
}

/// A log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The position of the entry in the log.
    pub log_id: LogId,
    /// The content of the entry.
    pub payload: Payload,
}

/// The content of a log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// No content. This is the first entry of each leader.
    Blank,
    /// A batch of commands for the state machine.
    Batch(Batch),
    /// The membership from this entry on.
    Membership(Membership),
}

/// The voters and learners.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The sets of voters. A decision needs a majority of each. There are two while a change is under way.
    pub configs: Vec<BTreeSet<RaftId>>,
    /// All members, including learners.
    pub nodes: BTreeMap<RaftId, RaftMember>,
}

/// A voter or learner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftMember {
    /// The name of the member.
    pub name: Option<NodeName>,
    /// The address of the member, as `host:port`.
    pub address: String,
}

/// The frame that precedes the entries of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendHeader {
    /// The Raft id of the receiver.
    pub to: RaftId,
    /// The vote of the leader.
    pub vote: Vote,
    /// The position before the first entry.
    pub previous: Option<LogId>,
    /// The last entry that the leader knows to be committed.
    pub committed: Option<LogId>,
    /// The number of [`Entry`] frames that follow.
    pub entries: u32,
}

/// The answer to an append.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendAnswer {
    /// The follower's log matches the leader's up to this position. If the append had entries, they are on the
    /// follower's disk.
    Matches(Option<LogId>),
    /// The log has no entry with this id.
    Conflict(LogId),
    /// The receiver has seen a higher vote, so the sender no longer leads.
    HigherVote(Vote),
    /// The receiver did not process the append, for this reason. It reads nothing more from this stream.
    Refused(String),
}

/// A request and its receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The Raft id of the receiver, or `None` if the sender does not know it yet. Only [`Request::WhoAreYou`],
    /// [`Request::ClusterExists`] and [`Request::HaveYouTakenPart`] allow `None`.
    pub to: Option<RaftId>,
    /// The request.
    pub request: Request,
}

/// A Raft request other than an append.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Asks for a vote.
    Vote(Ballot),
    /// Asks whether a vote would be given.
    PreVote(Ballot),
    /// Announces a transfer of leadership. The named voter campaigns, and the others may vote for it at once.
    Transfer(Transfer),
    /// Begins the transfer of a snapshot. Its [`Chunk`]s follow on the same stream.
    Snapshot(SnapshotHeader),
    /// Asks for an [`Introduction`].
    WhoAreYou,
    /// A leader announces that its cluster exists, and lists the Raft members. This keeps a node that has lost its data
    /// from creating a second cluster, and gives it the current voters.
    ClusterExists(Members),
    /// Asks whether the receiver has been a member of a cluster, which means that its Raft id is in a committed
    /// membership. The leader asks this before it adds a node that already has log entries. If the answer is no, those
    /// entries only come from an unfinished attempt to add the node.
    HaveYouTakenPart,
}

/// A request for a vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ballot {
    /// The vote that the candidate asks for.
    pub vote: Vote,
    /// The last entry in the candidate's log.
    pub last: Option<LogId>,
    /// Whether the election is part of a transfer of leadership. Voters then grant the vote even if they still get
    /// heartbeats from the old leader.
    pub transfer: bool,
}

/// A transfer of leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The leader's vote.
    pub from: Vote,
    /// The voter that should lead next.
    pub to: RaftId,
    /// The last entry that the next leader must have before it campaigns.
    pub last: Option<LogId>,
}

/// The frame that precedes the chunks of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// The vote of the leader.
    pub vote: Vote,
    /// The last entry that the snapshot covers.
    pub last: Option<LogId>,
    /// The entry that set the snapshot's membership.
    pub membership_at: Option<LogId>,
    /// The membership as of the snapshot.
    pub membership: Membership,
}

/// A piece of a snapshot on its way to a follower. It may begin and end anywhere in the snapshot's file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    /// The next bytes of the snapshot, at most 1 MiB.
    pub bytes: Bytes,
    /// Whether this is the last chunk. A stream that ends without it was cut off.
    pub last: bool,
}

/// A progress report from the receiver of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotProgress {
    /// The receiver has stored a chunk.
    Taken,
    /// All chunks have arrived, and the snapshot is being checked and installed.
    Installing,
    /// The snapshot is installed. This carries the receiver's vote.
    Installed(Vote),
    /// The transfer has failed, for this reason.
    Failed(String),
}

/// The answer to a [`Request`] other than a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// Answers [`Request::Vote`] and [`Request::PreVote`].
    Vote(VoteAnswer),
    /// Answers [`Request::Transfer`].
    Transfer(TransferAnswer),
    /// Answers [`Request::WhoAreYou`].
    IAm(Introduction),
    /// Answers [`Request::ClusterExists`].
    Noted,
    /// Whether the receiver knows a committed membership that includes its Raft id. If not, any entries that it has
    /// come from an unfinished attempt to add it, and the leader treats the node as empty.
    TakenPart(bool),
}

/// A voter's answer to a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteAnswer {
    /// The voter's current vote.
    pub vote: Vote,
    /// Whether the voter grants the requested vote.
    pub granted: bool,
    /// The last entry in the voter's log.
    pub last: Option<LogId>,
}

/// The answer to a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferAnswer {
    /// The receiver accepts the transfer of leadership. It campaigns if it is the named successor, and otherwise is
    /// ready to vote for that successor.
    Accepted,
    /// Another node leads, or has led in the meantime.
    VoteChanged {
        /// The vote in the request.
        expected: Vote,
        /// The receiver's current vote.
        actual: Vote,
    },
    /// The receiver's log is behind.
    NotFlushed {
        /// The entry that the receiver needs.
        expected: Option<LogId>,
        /// The last entry that the receiver has.
        actual: Option<LogId>,
    },
}

/// A node's description of itself. Other nodes ask for it before they create a cluster, add a Raft member, or switch to
/// a newer version of the state machine's rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Introduction {
    /// The name of the node.
    pub name: NodeName,
    /// The Raft id of the node, which belongs to its data folder.
    pub raft_id: RaftId,
    /// Whether the node has ever stored an entry or a vote.
    pub initialised: bool,
    /// The newest version of the state machine's rules that the node supports.
    pub rules: u32,
}
