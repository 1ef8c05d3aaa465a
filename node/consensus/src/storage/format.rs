//! Defines the stored form of openraft's values.
//! They are converted to Pando's own types first, so that an upgrade of openraft changes no byte on disk.
//!
//! ```text
//!   log id, vote   = mark | fields (little endian) | CRC32C           fixed size, checked before use
//!   payload        = version | kind | body                            the codec's version byte, then the variant
//! ```
//!
//! Each log record begins with a tag that gives its type. A damaged tag could make the reader parse the record as
//! another type, and trust a wrong length in it. To prevent that, log ids and votes begin with marker bytes that differ
//! from each other and from all tags. The reader then finds an unexpected marker after the tag, and stops.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::EntryPayload;
use pando_protocol::codec::{self, CodecError, ENTRY_LIMIT};
use pando_supervision::Batch;
use serde::{Deserialize, Serialize};

use crate::types::sealed::Sealed;
use crate::types::{CommittedLeaderId, LeaderId, LogId, Membership, Payload, RaftId, Vote, Voter};

/// A membership, and the id of the log entry that set it.
pub type StoredMembership = openraft::StoredMembership<CommittedLeaderId, Membership>;
/// The metadata of a snapshot: its last entry and its membership.
pub type SnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, Membership>;

/// A log id as it is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StoredLogId {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The Raft id of the leader that proposed the entry.
    pub node: RaftId,
    /// The index of the entry.
    pub index: u64,
}

impl StoredLogId {
    /// Refuses the index `u64::MAX` in a file. No log reaches it, and the reader would overflow when it computes the
    /// next index.
    pub(super) fn checked(self) -> Result<Self, String> {
        if self.index < u64::MAX {
            Ok(self)
        } else {
            Err(format!("no entry can have the index {}", self.index))
        }
    }
}

/// A vote as it is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StoredVote {
    /// The term of the vote.
    pub term: u64,
    /// The Raft id of the candidate.
    pub node: RaftId,
    /// Whether a majority has granted the vote.
    pub committed: bool,
}

/// A membership as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StoredMembers {
    /// The set of voters. There are two sets while a membership change is under way.
    pub configs: Vec<BTreeSet<RaftId>>,
    /// All members that receive the log, which are the voters and the learners.
    pub nodes: BTreeMap<RaftId, Voter>,
}

/// The stored form of an entry's payload. Variants are only ever appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum StoredPayload {
    Blank,
    /// A batch of commands. `encode_payload` never builds this variant. It gets batches as [`Sealed`] values, which are
    /// already encoded in this form, and copies their bytes.
    Batch(Batch),
    Members(StoredMembers),
}

/// Encodes the payload of an entry. This fails if it needs more than [`ENTRY_LIMIT`] bytes.
pub fn encode_payload(payload: &Payload) -> Result<Bytes, CodecError> {
    let stored = match payload {
        EntryPayload::Normal(sealed) => return Ok(sealed.bytes().clone()),
        EntryPayload::Blank => StoredPayload::Blank,
        EntryPayload::Membership(membership) => StoredPayload::Members(membership.into()),
    };
    // Shrink the allocation to fit with `into_boxed_slice`. The log caches these bytes for a long time, and counts only
    // their length against its memory limit.
    Ok(codec::encode::<ENTRY_LIMIT>(&stored)?.into_boxed_slice().into())
}

/// Decodes the bytes of [`encode_payload`]. A batch of commands is not decoded yet, so an unreadable batch causes an
/// error only later, in [`Sealed::open`].
pub fn decode_payload(bytes: &Bytes) -> Result<Payload, CodecError> {
    if let Some(sealed) = Sealed::stored(bytes) {
        return Ok(EntryPayload::Normal(sealed));
    }
    Ok(match codec::decode::<StoredPayload, ENTRY_LIMIT>(bytes)? {
        StoredPayload::Blank => EntryPayload::Blank,
        StoredPayload::Batch(batch) => EntryPayload::Normal(Sealed::new(&batch)?),
        StoredPayload::Members(members) => EntryPayload::Membership(members.try_into()?),
    })
}

/// If `error` shows that a newer build wrote the bytes, returns a description of the unknown format.
pub fn newer_codec(error: &CodecError) -> Option<String> {
    match error {
        CodecError::UnknownField(number) => Some(format!("feature {number}")),
        CodecError::Version { found: Some(found) } if *found > codec::EXTENDED_VERSION => Some(format!(
            "codec version {found} (newer than {})",
            codec::EXTENDED_VERSION
        )),
        CodecError::Version { .. }
        | CodecError::TooLarge { .. }
        | CodecError::Malformed(_)
        | CodecError::Trailing(_)
        | CodecError::TooNew(_) => None,
    }
}

impl From<&LogId> for StoredLogId {
    fn from(id: &LogId) -> Self {
        Self {
            term: id.leader_id.term,
            node: id.leader_id.node_id,
            index: id.index,
        }
    }
}
impl From<StoredLogId> for LogId {
    fn from(stored: StoredLogId) -> Self {
        let StoredLogId { term, node, index } = stored;
        Self::new(CommittedLeaderId { term, node_id: node }, index)
    }
}

impl From<&Vote> for StoredVote {
    fn from(vote: &Vote) -> Self {
        Self {
            term: vote.leader_id.term,
            node: vote.leader_id.node_id,
            committed: vote.committed,
        }
    }
}
impl From<StoredVote> for Vote {
    fn from(stored: StoredVote) -> Self {
        let StoredVote { term, node, committed } = stored;
        Self {
            leader_id: LeaderId { term, node_id: node },
            committed,
        }
    }
}

impl From<&Membership> for StoredMembers {
    fn from(membership: &Membership) -> Self {
        Self {
            configs: membership.get_joint_config().clone(),
            nodes: membership.nodes().map(|(id, voter)| (*id, voter.clone())).collect(),
        }
    }
}
impl TryFrom<StoredMembers> for Membership {
    type Error = CodecError;
    fn try_from(stored: StoredMembers) -> Result<Self, CodecError> {
        Self::new(stored.configs, stored.nodes).map_err(|e| CodecError::Malformed(e.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pando_supervision::{Command, Stamp};

    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn every_kind_of_log_payload_round_trips_and_keeps_its_encoding() {
        let stamp = Stamp {
            at: Duration::from_millis(1500),
            wall: 7,
        };
        let voter = Voter {
            name: Some("n1".parse().unwrap()),
            address: "n1:4600".into(),
        };
        let members = StoredMembers {
            configs: vec![BTreeSet::from([5])],
            nodes: BTreeMap::from([(5, voter)]),
        };
        let golden = [
            (Payload::Blank, "0100"),
            (
                Payload::Normal(
                    Sealed::new(&Batch {
                        stamp,
                        commands: vec![Command::Tick],
                    })
                    .unwrap(),
                ),
                "010101fc0065cd1d070100",
            ),
            (
                Payload::Membership(members.try_into().unwrap()),
                "0102010105010501026e31076e313a34363030",
            ),
        ];
        for (payload, bytes) in golden {
            let written = encode_payload(&payload).unwrap();
            assert_eq!(hex(&written), bytes, "{payload:?}");
            assert_eq!(decode_payload(&written).unwrap(), payload);
        }
    }

    #[test]
    fn stored_ids_and_votes_sort_as_openraft_sorts_them() {
        let ids = [(1, 9, 5), (2, 1, 4), (2, 3, 1)].map(|(term, node, index)| StoredLogId { term, node, index });
        assert!(ids.is_sorted());
        assert!(ids.map(LogId::from).is_sorted());
        let votes = [(1, 9, true), (2, 1, false), (2, 1, true), (2, 3, false)]
            .map(|(term, node, committed)| StoredVote { term, node, committed });
        assert!(votes.is_sorted());
        assert!(votes.map(Vote::from).is_sorted());
    }

    #[test]
    fn a_membership_without_a_voters_address_is_refused() {
        let members = StoredMembers {
            configs: vec![BTreeSet::from([5])],
            nodes: BTreeMap::new(),
        };
        assert!(Membership::try_from(members).is_err());
    }
}
