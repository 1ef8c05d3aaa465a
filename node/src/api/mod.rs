//! Answers clients, on whichever node they ask.
//!
//! ```text
//!   QUIC, HTTP ─► answer ─ permissions ─┬─ write ──► the leader: here, or over there     ──► proposer
//!                                       ├─ read  ──► the leader's state after a proof, or ours, labelled
//!                                       ├─ events, logs: streams
//!                                       └─ kill, transfer, members
//!   one that is no voter, or has not applied its log yet, holds no state, or an old one: it passes the call on to a voter
//! ```
//!
//! Decides nothing about supervision; the rules do.

mod answer;
mod answered;
mod backup;
mod caller;
mod changes;
mod confirm;
mod events;
mod files;
mod forward;
mod inspect;
mod items;
mod live;
mod logs;
mod long_reads;
mod members;
mod pacing;
mod permissions;
mod ports;
mod read;
mod relay;
pub mod reports;
mod serve;
mod signal;
mod task_streams;
mod transfer;
mod upgrade;
mod versions;
mod write;

use pando_protocol::ids::NodeName;
use pando_protocol::rejection::Rejection;

pub use self::answer::{LARGE, REQUEST_LIMIT};
pub use self::answered::{Answered, mismatch};
pub(crate) use self::backup::encode_backup;
pub use self::caller::Caller;
pub use self::changes::IdleWriters;
pub use self::inspect::Inspection;
pub use self::items::ItemStream;
pub use self::long_reads::LongReads;
pub use self::permissions::may_open;
use crate::control::Control;
use crate::directory::Directory;
use crate::files::NodeFiles;
use crate::freshness::FreshnessTracker;
use crate::local::LocalChildren;
use crate::memory::Memory;
use crate::peer::OtherNodes;
use crate::read_queue::Busy;
use crate::services::UnservedAddresses;
use crate::sessions::KeeperHandle;
use crate::traces::Traces;
use crate::transport::Peers;
use crate::troubles::Troubles;

/// The api of a node, which its streams reach.
pub type NodeApi = Api<Peers>;

/// What answering takes. What waits, tries again and forwards runs on any runtime, with any way to other nodes.
pub struct Api<N> {
    /// This node.
    pub own: NodeName,
    /// The cluster's name.
    pub cluster: String,
    /// The replicated state; `None` on an agent.
    pub control: Option<Control>,
    /// How fresh that is; `None` on an agent.
    pub freshness: Option<FreshnessTracker>,
    /// The Raft log, for backups without a leader; `None` on an agent.
    pub log: Option<crate::storage::log::LogStore>,
    /// The ways to other nodes.
    pub peers: N,
    /// The voters.
    pub directory: Directory,
    /// What runs here.
    pub children: LocalChildren,
    /// The files of specs.
    pub files: NodeFiles,
    /// Where traces of messages go.
    pub traces: Traces,
    /// Who knows the leases while this node leads; `None` on an agent.
    pub leases: Option<KeeperHandle>,
    /// The memory for requests and answers.
    pub memory: Memory,
    /// The reads that take long.
    pub reads: LongReads,
    /// The client ids for changes that this node numbers.
    pub writers: IdleWriters,
    /// The build of this node.
    pub build: pando_protocol::session::Build,
    /// Whether this node is about to stop.
    pub upgrade: crate::upgrade::Upgrade,
    /// Held while this node sends a backup.
    pub backing_up: tokio::sync::Mutex<()>,
    /// The service addresses on which this node cannot listen.
    pub unserved: UnservedAddresses,
    /// The troubles that this node knows of.
    pub troubles: Troubles,
}

impl<N: OtherNodes> Api<N> {
    fn busy(&self, Busy(why): Busy) -> Rejection {
        Rejection::Busy { node: self.own.clone(), why }
    }

    /// Whether this node answers from its own state: it is a voter, and has a membership applied. One that is no voter holds
    /// no state, or one that may be old for good. One that knows no members yet, because its folder is new or its log is not
    /// applied, has an empty state that says nothing of the cluster.
    pub fn holds_state(&self) -> bool {
        self.control.as_ref().is_some_and(|control| {
            control.votes() && control.published.borrow().membership.membership().voter_ids().next().is_some()
        })
    }

    /// Whether this node passes calls on to another voter. A voter does so while it cannot reach the leader directly.
    fn relays(&self) -> bool {
        !self.holds_state() || self.troubles.detours.is_leader_indirect()
    }

    /// Whether a node belongs to the cluster: a voter or learner, or one that has or had a session and was not removed. An agent
    /// knows the members only.
    pub fn knows(&self, node: &NodeName) -> bool {
        let has_session = |control: &Control| control.published.borrow().cluster.nodes.contains_key(node);
        self.directory.knows(node) || self.control.as_ref().is_some_and(has_session)
    }
}

#[cfg(test)]
mod tests;
