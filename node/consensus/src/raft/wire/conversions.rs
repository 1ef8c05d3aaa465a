//! Defines the conversions between Raft's messages and openraft's types.
//! They destructure every struct, so a new field in openraft breaks the build.

use std::collections::BTreeMap;

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{EntryPayload, StoredMembership};
use pando_protocol::codec::{self, CodecError, FRAME_LIMIT};

use super::super::sealed::Sealed;
use super::super::types::{self, RaftId, Types, Voter};
use super::{
    AppendAnswer, AppendHeader, Ballot, Entry, InvalidMessage, LogId, Membership, Payload, RaftMember, SnapshotHeader,
    SnapshotMeta, TermLeader, Transfer, TransferAnswer, Vote, VoteAnswer,
};

impl From<types::LeaderId> for TermLeader {
    fn from(types::LeaderId { term, node_id }: types::LeaderId) -> Self {
        Self { term, node: node_id }
    }
}
impl From<TermLeader> for types::LeaderId {
    fn from(TermLeader { term, node }: TermLeader) -> Self {
        Self { term, node_id: node }
    }
}

impl From<types::LogId> for LogId {
    fn from(types::LogId { leader_id, index }: types::LogId) -> Self {
        Self {
            leader: leader_id.into(),
            index,
        }
    }
}
impl From<LogId> for types::LogId {
    fn from(LogId { leader, index }: LogId) -> Self {
        Self {
            leader_id: leader.into(),
            index,
        }
    }
}

impl From<types::Vote> for Vote {
    fn from(types::Vote { leader_id, committed }: types::Vote) -> Self {
        Self {
            leader: leader_id.into(),
            committed,
        }
    }
}
impl From<Vote> for types::Vote {
    fn from(Vote { leader, committed }: Vote) -> Self {
        Self {
            leader_id: leader.into(),
            committed,
        }
    }
}

/// Encodes a log [`Entry`] as a network frame. A batch of commands is already encoded, so its bytes are copied
/// unchanged.
///
/// This fails if the entry exceeds the size limit of a frame.
pub fn entry_frame(types::Entry { log_id, payload }: &types::Entry) -> Result<Vec<u8>, CodecError> {
    let log_id = LogId::from(*log_id);
    let payload = match payload {
        EntryPayload::Normal(sealed) => {
            let mut frame = codec::frame_behind(&log_id, sealed.behind_the_id())?;
            // A body begins with a codec version byte, which says whether optional fields of newer releases are
            // appended at its end. This frame now ends with the batch's bytes, including any such fields, so give it
            // the batch's version byte.
            frame[codec::LENGTH_BYTES] = sealed.bytes()[0];
            return Ok(frame);
        }
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Membership(membership) => Payload::Membership(membership.into()),
    };
    codec::frame(&Entry { log_id, payload })
}

/// Decodes the entry in the body of a frame.
pub fn entry_in(body: &[u8]) -> Result<types::Entry, InvalidMessage> {
    let invalid = |error: CodecError| InvalidMessage(error.to_string());
    let Entry { log_id, payload } = codec::decode::<Entry, FRAME_LIMIT>(body).map_err(invalid)?;
    let payload = match payload {
        Payload::Blank => EntryPayload::Blank,
        Payload::Batch(batch) => {
            let id = codec::encode::<FRAME_LIMIT>(&log_id).map_err(invalid)?;
            let sealed = body[1..]
                .strip_prefix(&id[1..])
                .and_then(|rest| Sealed::received(body[0], rest, batch));
            EntryPayload::Normal(
                sealed.ok_or_else(|| InvalidMessage("a number that takes more bytes than it needs".into()))?,
            )
        }
        Payload::Membership(membership) => EntryPayload::Membership(membership.try_into()?),
    };
    Ok(types::Entry {
        log_id: log_id.into(),
        payload,
    })
}

impl From<&types::Membership> for Membership {
    fn from(membership: &types::Membership) -> Self {
        let nodes = membership.nodes().map(|(id, Voter { name, address })| {
            let member = RaftMember {
                name: name.clone(),
                address: address.clone(),
            };
            (*id, member)
        });
        Self {
            configs: membership.get_joint_config().clone(),
            nodes: nodes.collect(),
        }
    }
}
impl TryFrom<Membership> for types::Membership {
    type Error = InvalidMessage;
    fn try_from(Membership { configs, nodes }: Membership) -> Result<Self, InvalidMessage> {
        if configs.is_empty() && nodes.is_empty() {
            return Ok(Self::default());
        }
        let nodes: BTreeMap<RaftId, Voter> = nodes
            .into_iter()
            .map(|(id, RaftMember { name, address })| (id, Voter { name, address }))
            .collect();
        Self::new(configs, nodes).map_err(|error| InvalidMessage(error.to_string()))
    }
}

impl From<VoteRequest<Types>> for Ballot {
    fn from(
        VoteRequest {
            vote,
            last_log_id,
            leadership_transfer_from,
        }: VoteRequest<Types>,
    ) -> Self {
        Self {
            vote: vote.into(),
            last: last_log_id.map(LogId::from),
            transfer: leadership_transfer_from.is_some(),
        }
    }
}
/// Converts a received vote request into openraft's type, and treats it as part of an ordinary election. The `transfer`
/// flag is dropped. To mark a transfer of leadership, openraft needs the old leader's vote, which a `Ballot` does not
/// carry.
impl From<Ballot> for VoteRequest<Types> {
    fn from(
        Ballot {
            vote,
            last,
            transfer: _,
        }: Ballot,
    ) -> Self {
        Self::new(vote.into(), last.map(Into::into))
    }
}

impl From<VoteResponse<Types>> for VoteAnswer {
    fn from(
        VoteResponse {
            vote,
            vote_granted,
            last_log_id,
        }: VoteResponse<Types>,
    ) -> Self {
        Self {
            vote: vote.into(),
            granted: vote_granted,
            last: last_log_id.map(LogId::from),
        }
    }
}
impl From<VoteAnswer> for VoteResponse<Types> {
    fn from(VoteAnswer { vote, granted, last }: VoteAnswer) -> Self {
        Self {
            vote: vote.into(),
            vote_granted: granted,
            last_log_id: last.map(Into::into),
        }
    }
}

impl From<&TransferLeaderRequest<Types>> for Transfer {
    fn from(request: &TransferLeaderRequest<Types>) -> Self {
        let last = request.last_log_id().copied().map(LogId::from);
        Self {
            from: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last,
        }
    }
}
impl From<Transfer> for TransferLeaderRequest<Types> {
    fn from(Transfer { from, to, last }: Transfer) -> Self {
        Self::new(from.into(), to, last.map(Into::into))
    }
}

/// Converts the outcome of a leadership transfer to its wire type.
pub fn transfer_answer(response: TransferLeaderResponse<Types>) -> TransferAnswer {
    match response {
        Ok(()) => TransferAnswer::Accepted,
        Err(TransferLeaderError::VoteChanged { expected, actual }) => TransferAnswer::VoteChanged {
            expected: expected.into(),
            actual: actual.into(),
        },
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => TransferAnswer::NotFlushed {
            expected: expected.map(LogId::from),
            actual: actual.map(LogId::from),
        },
    }
}

/// Converts the outcome of a leadership transfer from its wire type.
pub fn transfer_response(answer: TransferAnswer) -> TransferLeaderResponse<Types> {
    Err(match answer {
        TransferAnswer::Accepted => return Ok(()),
        TransferAnswer::VoteChanged { expected, actual } => TransferLeaderError::VoteChanged {
            expected: expected.into(),
            actual: actual.into(),
        },
        TransferAnswer::NotFlushed { expected, actual } => TransferLeaderError::LogNotFlushed {
            expected: expected.map(Into::into),
            actual: actual.map(Into::into),
        },
    })
}

/// Converts the outcome of an append to its wire type.
pub fn append_answer(result: AppendResult<Types>) -> AppendAnswer {
    match result {
        Ok(matching) => AppendAnswer::Matches(matching.map(LogId::from)),
        Err(AppendError::Conflict { log_id, .. }) => AppendAnswer::Conflict(log_id.into()),
        Err(AppendError::HigherVote(vote)) => AppendAnswer::HigherVote(vote.into()),
    }
}

/// Converts the outcome of an append from its wire type. If the follower has refused the append, the error gives its
/// reason.
pub fn append_result(answer: AppendAnswer) -> Result<AppendResult<Types>, String> {
    Ok(match answer {
        AppendAnswer::Matches(matching) => Ok(matching.map(Into::into)),
        AppendAnswer::Conflict(at) => Err(AppendError::Conflict {
            log_id: at.into(),
            hint: None,
        }),
        AppendAnswer::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
        AppendAnswer::Refused(why) => return Err(why),
    })
}

/// The header of an append to the voter `to`.
pub fn append_header(to: RaftId, request: &AppendEntriesRequest<Types>) -> Result<AppendHeader, InvalidMessage> {
    let AppendEntriesRequest {
        vote,
        prev_log_id,
        entries,
        leader_commit,
    } = request;
    let count =
        u32::try_from(entries.len()).map_err(|_| InvalidMessage(format!("{} entries at once", entries.len())))?;
    Ok(AppendHeader {
        to,
        vote: (*vote).into(),
        previous: prev_log_id.map(LogId::from),
        committed: leader_commit.map(LogId::from),
        entries: count,
    })
}

/// Builds openraft's append request from a received header and its entries.
pub fn append_request(header: AppendHeader, entries: Vec<types::Entry>) -> AppendEntriesRequest<Types> {
    let AppendHeader {
        to: _,
        vote,
        previous,
        committed,
        entries: _,
    } = header;
    AppendEntriesRequest {
        vote: vote.into(),
        prev_log_id: previous.map(Into::into),
        entries,
        leader_commit: committed.map(Into::into),
    }
}

impl SnapshotHeader {
    /// The header for a snapshot that the leader with this vote sends.
    pub fn new(vote: types::Vote, meta: &SnapshotMeta) -> Self {
        let SnapshotMeta {
            last_log_id,
            last_membership,
        } = meta;
        Self {
            vote: vote.into(),
            last: last_log_id.map(LogId::from),
            membership_at: last_membership.log_id().map(LogId::from),
            membership: last_membership.membership().into(),
        }
    }

    /// Returns the leader's vote and the metadata of the snapshot. This fails if the membership is invalid.
    pub fn into_parts(self) -> Result<(types::Vote, SnapshotMeta), InvalidMessage> {
        let Self {
            vote,
            last,
            membership_at,
            membership,
        } = self;
        let last_membership = StoredMembership::new(membership_at.map(Into::into), membership.try_into()?);
        Ok((
            vote.into(),
            SnapshotMeta {
                last_log_id: last.map(Into::into),
                last_membership,
            },
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use pando_protocol::codec;
    use pando_supervision::{Batch, Command, Stamp};
    use serde::Serialize;

    use super::*;

    fn log_id(index: u64) -> types::LogId {
        types::LogId {
            leader_id: types::LeaderId { term: 3, node_id: 9 },
            index,
        }
    }

    fn members(ids: [u64; 2]) -> types::Membership {
        let nodes: BTreeMap<RaftId, Voter> = ids
            .into_iter()
            .map(|id| {
                (
                    id,
                    Voter {
                        name: format!("n{id}").parse().ok(),
                        address: format!("host{id}:7070"),
                    },
                )
            })
            .collect();
        types::Membership::new(vec![BTreeSet::from(ids)], nodes).unwrap()
    }

    fn over_the_wire<T: Serialize + serde::de::DeserializeOwned>(value: &T) -> T {
        let body = codec::encode::<FRAME_LIMIT>(value).unwrap();
        codec::decode::<T, FRAME_LIMIT>(&body).unwrap()
    }

    #[test]
    fn an_append_request_with_every_kind_of_entry_round_trips() {
        let batch = Batch {
            stamp: Stamp {
                at: Duration::from_secs(5),
                wall: 7,
            },
            commands: vec![Command::Tick],
        };
        let payloads = [
            EntryPayload::Blank,
            EntryPayload::Normal(Sealed::new(&batch).unwrap()),
            EntryPayload::Membership(members([9, 10])),
        ];
        let entries: Vec<types::Entry> = (1..)
            .zip(payloads)
            .map(|(index, payload)| types::Entry {
                log_id: log_id(index),
                payload,
            })
            .collect();
        let request = AppendEntriesRequest::<Types> {
            vote: types::Vote {
                leader_id: types::LeaderId { term: 3, node_id: 9 },
                committed: true,
            },
            prev_log_id: Some(log_id(0)),
            entries: entries.clone(),
            leader_commit: None,
        };
        let header = append_header(10, &request).unwrap();
        let bodies = entries
            .iter()
            .map(|entry| entry_frame(entry).unwrap().split_off(codec::LENGTH_BYTES));
        let received: Vec<types::Entry> = bodies.map(|body| entry_in(&body).unwrap()).collect();
        let back = append_request(over_the_wire(&header), received);
        assert_eq!(
            (back.prev_log_id, back.leader_commit, back.vote.committed),
            (Some(log_id(0)), None, true)
        );
        assert_eq!(back.entries, entries);
    }

    #[test]
    fn a_snapshot_header_round_trips_with_and_without_a_membership() {
        let vote = types::Vote {
            leader_id: types::LeaderId { term: 3, node_id: 9 },
            committed: true,
        };
        let last_membership = StoredMembership::new(Some(log_id(2)), members([9, 10]));
        for meta in [
            SnapshotMeta {
                last_log_id: Some(log_id(8)),
                last_membership,
            },
            SnapshotMeta::default(),
        ] {
            let header = over_the_wire(&SnapshotHeader::new(vote, &meta));
            assert_eq!(header.into_parts().unwrap(), (vote, meta));
        }
    }

    #[test]
    fn a_received_batch_caches_its_decoded_commands_for_one_use_and_a_locally_encoded_batch_does_not() {
        let batch = Batch {
            stamp: Stamp {
                at: Duration::from_secs(5),
                wall: 7,
            },
            commands: vec![Command::Tick; 3],
        };
        let sealed = Sealed::new(&batch).unwrap();
        assert!(!sealed.is_open());
        let entry = types::Entry {
            log_id: log_id(300),
            payload: EntryPayload::Normal(sealed.clone()),
        };
        let body = entry_frame(&entry).unwrap().split_off(codec::LENGTH_BYTES);
        let EntryPayload::Normal(received) = entry_in(&body).unwrap().payload else {
            panic!("no batch")
        };
        let also = received.clone();
        assert!(also.is_open());
        assert_eq!(
            (received.bytes(), received.open().unwrap()),
            (sealed.bytes(), batch.clone())
        );
        assert!(!also.is_open());
        assert_eq!((also.open().unwrap(), sealed.open().unwrap()), (batch.clone(), batch));
    }

    #[test]
    fn an_entry_with_an_overlong_encoding_of_its_id_is_invalid() {
        let batch = Sealed::new(&Batch {
            stamp: Stamp {
                at: Duration::ZERO,
                wall: 7,
            },
            commands: vec![],
        })
        .unwrap();
        let entry = types::Entry {
            log_id: log_id(5),
            payload: EntryPayload::Normal(batch),
        };
        let body = entry_frame(&entry).unwrap().split_off(codec::LENGTH_BYTES);
        assert_eq!(entry_in(&body).unwrap(), entry);
        // Build a copy of the entry in which the log index 5 takes three bytes instead of one. The index is the fourth
        // byte, after the version, term and node. In the codec, the byte 251 means that a two-byte number follows.
        let longer = [&body[..3], &[251, 5, 0], &body[4..]].concat();
        assert!(
            codec::decode::<Entry, FRAME_LIMIT>(&longer).is_ok(),
            "the codec takes it"
        );
        assert!(
            entry_in(&longer)
                .unwrap_err()
                .to_string()
                .contains("takes more bytes than it needs")
        );
    }

    #[test]
    fn the_largest_index_is_refused_in_an_entry_and_in_an_answer() {
        for (index, is_possible) in [(u64::MAX - 1, true), (u64::MAX, false)] {
            let entry = types::Entry {
                log_id: log_id(index),
                payload: EntryPayload::Blank,
            };
            let body = entry_frame(&entry).unwrap().split_off(codec::LENGTH_BYTES);
            assert_eq!(entry_in(&body).is_ok(), is_possible);
            let body = codec::encode::<FRAME_LIMIT>(&AppendAnswer::Conflict(log_id(index).into())).unwrap();
            assert_eq!(codec::decode::<AppendAnswer, FRAME_LIMIT>(&body).is_ok(), is_possible);
        }
    }

    #[test]
    fn a_membership_without_its_voters_is_invalid() {
        let broken = Membership {
            configs: vec![BTreeSet::from([1])],
            nodes: BTreeMap::new(),
        };
        assert!(types::Membership::try_from(broken).is_err());
    }

    #[test]
    fn raft_responses_round_trip() {
        let vote = types::Vote {
            leader_id: types::LeaderId { term: 3, node_id: 9 },
            committed: false,
        };
        let results: [AppendResult<Types>; 4] = [
            Ok(None),
            Ok(Some(log_id(4))),
            Err(AppendError::Conflict {
                log_id: log_id(4),
                hint: None,
            }),
            Err(AppendError::HigherVote(vote)),
        ];
        for result in results {
            assert_eq!(append_result(over_the_wire(&append_answer(result.clone()))), Ok(result));
        }
        let responses: [TransferLeaderResponse<Types>; 2] = [
            Ok(()),
            Err(TransferLeaderError::LogNotFlushed {
                expected: Some(log_id(1)),
                actual: None,
            }),
        ];
        for response in responses {
            assert_eq!(
                transfer_response(over_the_wire(&transfer_answer(response.clone()))),
                response
            );
        }
        let ballot = VoteRequest::<Types> {
            vote,
            last_log_id: None,
            leadership_transfer_from: None,
        };
        assert!(
            Ballot::from(VoteRequest {
                leadership_transfer_from: Some(vote),
                ..ballot.clone()
            })
            .transfer
        );
        assert_eq!(VoteRequest::from(over_the_wire(&Ballot::from(ballot.clone()))), ballot);
    }
}
