//! What clients ask of a node, and what they get.
//!
//! Which role may ask what is decided by the node that is asked, `pando-node`'s `api::permissions`.
//!
//! A client opens one stream for each request: one [`Call`] frame, then one [`Answer`], in parts if it is long. [`Call::Events`] and
//! [`Call::Logs`] answer with many frames, until the stream is finished.

mod answer;
mod change;
pub(crate) mod logs;
mod query;

use serde::{Deserialize, Serialize};

pub use self::answer::*;
pub use self::change::*;
use self::logs::LogReadOptions;
pub use self::query::*;
use crate::types::codec::table as added;
use crate::types::files::FileCall;
use crate::types::ids::{NodeName, Path};
use crate::types::rejection::Rejection;
use crate::types::signal::Signal;
use crate::types::view::MemberRow;
pub use crate::types::view::settled::Settled;

/// The current version of the protocol, as the ALPN of a connection.
pub const ALPN: &[u8] = b"pando/2";
/// The previous version of the protocol. Its bodies have no added fields.
pub const PREVIOUS_ALPN: &[u8] = b"pando/1";
/// The versions that this build speaks, the preferred one first. Any other is refused before a byte of it is read.
pub const SPOKEN: [&[u8]; 2] = [ALPN, PREVIOUS_ALPN];

/// The ALPNs to which whoever accepts QUIC agrees, ours first. The others only so that it can say which versions meet when it
/// closes the connection: a handshake that fails tells no version. A peer of a version beyond these fails in it all the same.
pub fn versions_to_answer() -> Vec<Vec<u8>> {
    let others = (1..=VERSIONS_TO_ANSWER).map(|version| format!("pando/{version}").into_bytes());
    SPOKEN.into_iter().map(Vec::from).chain(others.filter(|other| !SPOKEN.contains(&other.as_slice()))).collect()
}

/// Versions of the protocol that are answered in words. More cost a comparison each, for each handshake.
const VERSIONS_TO_ANSWER: u8 = 64;

/// The first byte on every stream of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Channel {
    /// A client's request: one [`Call`].
    Client = 1,
    /// A runner's session: [`crate::session::RunnerWord`]s one way, [`crate::session::LeaderWord`]s the other. All but beats and
    /// messages.
    Session = 2,
    /// Raft, one append stream.
    RaftAppend = 3,
    /// Raft, one request.
    RaftCall = 4,
    /// Between nodes: one request.
    Peer = 5,
    /// A runner's beats, and their answers.
    Lease = 6,
    /// Messages for the workers of a runner.
    Mail = 7,
    /// One request for the web page, which `pando dashboard` passes on.
    Page = 8,
    /// A stream between nodes that a voter passes on to another voter.
    Forward = 9,
}

impl Channel {
    /// The channel with this byte.
    pub fn from_byte(byte: u8) -> Option<Self> {
        [
            Self::Client,
            Self::Session,
            Self::RaftAppend,
            Self::RaftCall,
            Self::Peer,
            Self::Lease,
            Self::Mail,
            Self::Page,
            Self::Forward,
        ]
        .into_iter()
        .find(|channel| *channel as u8 == byte)
    }

    /// Of what waits for a connection, streams of a higher rank go first. A beat that waited behind messages would cost a lease.
    pub fn rank(self) -> i32 {
        match self {
            Self::Lease => 1,
            Self::Client
            | Self::Session
            | Self::RaftAppend
            | Self::RaftCall
            | Self::Peer
            | Self::Page
            | Self::Forward => 0,
            Self::Mail => -1,
        }
    }
}

/// What a client asks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    /// Changes something.
    Write(Write),
    /// Reads something.
    Read {
        /// What.
        query: Query,
        /// How fresh it must be.
        freshness: Freshness,
    },
    /// Sends a signal to the process that runs at `path`. Not logged; what the process does then counts as its own doing.
    Kill {
        /// The child.
        path: Path,
        /// The signal.
        signal: Signal,
    },
    /// Streams [`Item::Event`]s after the one with this number.
    Events {
        /// The number of the last event already seen; 0 for all that are kept.
        after: u64,
        /// Of those that are kept, at most the last so many; `None`: all.
        last: Option<u32>,
        /// Whether to go on with new ones as they happen.
        follow: bool,
    },
    /// Streams [`Item::Log`]s of a path, from every node that ran it.
    Logs {
        /// The child.
        path: Path,
        /// The last so many lines of each node.
        tail: u32,
        /// Whether to go on with new ones as they are written.
        follow: bool,
        /// Further options. Older clients send none, and older nodes ignore them.
        #[serde(default, with = "added::LogCallOptions")]
        options: Option<LogReadOptions>,
    },
    /// Moves leadership.
    Transfer {
        /// The node that should lead; `None`: the voter whose log is furthest.
        to: Option<NodeName>,
    },
    /// Changes who takes part in Raft, by one member. May be asked again after an unknown outcome: what is so already is
    /// done. Role: admin.
    Members(MemberChange),
    /// Several changes at once, each by itself as [`Self::Write`]; answered with [`Reply::Written`].
    Writes(Vec<Write>),
    /// Moves the files of a spec; answered with [`Reply::Files`]. Role: admin.
    Files(FileCall),
    /// Sends a child its reload signal. The answer is [`Reply::Killed`].
    Reload(Path),
    /// Streams a backup as [`Item::Backup`]s.
    Backup,
    /// Has a node check the program that is installed on its machine: [`Reply::Installed`].
    Upgrade {
        /// The node.
        node: NodeName,
        /// Whether the node then restarts with that program.
        restart: bool,
        /// Whether a voter restarts even if the others are no majority without it.
        force: bool,
    },
    /// Works like [`Self::Backup`], but needs no leader. The backup holds the whole log of the voter that answers.
    StaleBackup,
    /// Feeds the input of a task, or takes its output: [`Reply::Task`]. Role: admin.
    Task(crate::types::task_streams::TaskCall),
    /// Reads or replaces the certificate of a node: [`Reply::Certificate`]. Role: admin.
    Certificate {
        /// The node.
        node: NodeName,
        /// A new certificate for the node's present key, in PEM.
        new: Option<String>,
    },
}

/// A change of who takes part in Raft.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Makes a node that waits for it (`pando-node run --join`) a learner: it gets the log, and has no vote.
    Add {
        /// The node, as in its certificate.
        name: NodeName,
        /// `host:port` where it answers.
        address: String,
    },
    /// Makes a learner that has caught up a voter.
    Promote(NodeName),
    /// Takes a voter or learner out. It goes on as an agent.
    Remove(NodeName),
}

impl MemberChange {
    /// The node that it is about.
    pub fn name(&self) -> &NodeName {
        match self {
            Self::Add { name, .. } | Self::Promote(name) | Self::Remove(name) => name,
        }
    }
}

/// What a change of members did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersChanged {
    /// Whether anything was changed; `false` where it was so already.
    pub changed: bool,
    /// The members after it.
    pub members: Vec<MemberRow>,
}

impl Call {
    /// The writes of this call. Code that reads a call uses this, and need not tell one write from several.
    pub fn writes(&self) -> &[Write] {
        match self {
            Self::Write(write) => std::slice::from_ref(write),
            Self::Writes(writes) => writes,
            _ => &[],
        }
    }

    /// Whether the call is answered with [`Item`]s.
    pub fn is_stream(&self) -> bool {
        matches!(self, Self::Events { .. } | Self::Logs { .. } | Self::Backup | Self::StaleBackup)
    }

    /// Whether the call does more than read. If its answer is lost, its outcome is unknown.
    pub fn has_effect(&self) -> bool {
        !self.is_stream() && !matches!(self, Self::Read { .. } | Self::Files(_) | Self::Task(_))
    }

    /// Whether another node may know better than one that gave this answer: it found no leader, or nobody confirmed its view
    /// though that was asked for. Nothing was done then, so the other one may be asked the same.
    pub fn may_be_answered_better(&self, answer: &Answer) -> bool {
        match (self, answer) {
            (_, Err(Rejection::NoLeader { .. })) => true,
            (Self::Read { freshness: Freshness::Linearizable, .. }, Ok(Reply::Found { view, .. })) => !view.confirmed,
            _ => false,
        }
    }
}

/// Which of two answers of nodes that found no leader says more: one that shows anything, else the first.
pub fn better(first: Answer, second: Answer) -> Answer {
    match (&first, &second) {
        (Err(_), Ok(_)) => second,
        (Ok(Reply::Found { view: older, .. }), Ok(Reply::Found { view: newer, .. })) if newer.age_ms < older.age_ms => {
            second
        }
        _ => first,
    }
}
