//! Defines the types that configure openraft.

pub mod sealed;

use std::fmt;

use openraft::impls::{OneshotResponder, leader_id_adv};
use openraft::vote::RaftLeaderId;
use pando_protocol::ids::NodeName;
use pando_supervision::Outcome;
use serde::{Deserialize, Serialize};

use self::sealed::Sealed;

/// The set of types with which Pando instantiates openraft.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Types;

/// The id of a Raft member. It is chosen at random for each data folder, so a wiped voter gets a new one.
pub type RaftId = u64;
/// A term and its leader or candidate.
pub type LeaderId = leader_id_adv::LeaderId<u64, RaftId>;
/// A term and its elected leader.
pub type CommittedLeaderId = <LeaderId as RaftLeaderId>::Committed;
/// A position in the log.
pub type LogId = openraft::LogId<CommittedLeaderId>;
/// A voter's vote for a candidate in one term.
pub type Vote = openraft::impls::Vote<LeaderId>;
/// The content of a log entry.
pub type Payload = openraft::EntryPayload<Sealed, Membership>;
/// A log entry.
pub type Entry = openraft::impls::Entry<CommittedLeaderId, Payload>;
/// The voters and learners.
pub type Membership = openraft::Membership<RaftId, Voter>;

/// The name and the address of a voter or learner, as the membership stores them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter {
    /// The name of the node, as in its certificate. It is `None` only in openraft's own default value.
    pub name: Option<NodeName>,
    /// The address of the node as `host:port`. It is resolved at each dial.
    pub address: String,
}

/// The answers to the commands of a batch, in their order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcomes(pub Vec<Outcome>);

impl openraft::RaftTypeConfig for Types {
    type D = Sealed;
    type R = Outcomes;
    type NodeId = RaftId;
    type Node = Voter;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::impls::ChangeMembers<RaftId, Voter>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = openraft::impls::TokioRuntime;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::AnyError;
}

impl fmt::Display for Outcomes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} outcomes", self.0.len())
    }
}

/// Whether `ids` continue a log that ends with `last`. Each id must have the next index, and its leader id must not be
/// lower than that of the entry before it.
pub(crate) fn are_consecutive(mut last: Option<LogId>, ids: impl IntoIterator<Item = LogId>) -> bool {
    ids.into_iter().all(|id| match last.replace(id) {
        Some(before) => id.index.checked_sub(1) == Some(before.index) && id.leader_id >= before.leader_id,
        None => id.index == 0,
    })
}

/// Converts an openraft instant to a tokio instant. It goes through the elapsed time, because openraft does not expose
/// the tokio instant that it wraps.
pub fn moment(of_raft: openraft::type_config::alias::InstantOf<Types>) -> tokio::time::Instant {
    tokio::time::Instant::now() - openraft::Instant::elapsed(&of_raft)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_with_a_gap_a_repetition_or_an_earlier_leader_are_not_consecutive() {
        let id = |term, index| LogId::new(LeaderId { term, node_id: 1 }, index);
        assert!(are_consecutive(None, [id(0, 0), id(1, 1), id(1, 2)]));
        assert!(are_consecutive(Some(id(2, 5)), []));
        assert!(!are_consecutive(None, [id(1, 1)]));
        for wrong in [id(2, 8), id(2, 6), id(1, 7)] {
            assert!(!are_consecutive(Some(id(2, 5)), [id(2, 6), wrong]), "{wrong}");
        }
    }
}
