//! What the voters that elected this one said of their logs, so that their new leader need not search for it.
//!
//! Openraft looks for the end of a follower's log in ever smaller steps, and each was a round trip in which nothing is committed: a
//! dozen after some thousand entries. A voter that grants its vote says how far its log reaches, and only its new leader adds to that
//! log from then on.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};

use crate::raft::types::{LeaderId, LogId, RaftId, Types};

/// What is known of the others' logs. A handle.
#[derive(Debug, Clone, Default)]
pub(super) struct Electors(Arc<Mutex<HashMap<RaftId, Elector>>>);

#[derive(Debug)]
struct Elector {
    /// Whom it elected.
    leader: LeaderId,
    /// Up to here its log is on disk, and the same as the leader's.
    last: u64,
    /// How far Raft was told of it.
    told: Option<u64>,
}

impl Electors {
    /// Notes the answer of `voter`.
    ///
    /// Where both logs end with entries of the same former leader, the shorter one is the beginning of the other. Of any other nothing is
    /// noted: the new leader may not have its last entry.
    pub(super) fn note(&self, voter: RaftId, asked: &VoteRequest<Types>, answer: &VoteResponse<Types>) {
        let last = answer.last_log_id.filter(|theirs| {
            let same = asked.last_log_id.filter(|own| own.leader_id == theirs.leader_id);
            answer.vote_granted && same.is_some_and(|own| theirs.index <= own.index)
        });
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match last {
            Some(LogId { index: last, .. }) => {
                known.insert(voter, Elector { leader: asked.vote.leader_id, last, told: None });
            }
            None => _ = known.remove(&voter),
        }
    }

    /// Whether more may be known of the log of `voter` than Raft was told.
    pub(super) fn know(&self, voter: RaftId) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains_key(&voter)
    }

    /// Whether the entry before those of `request` is known to be in the log of `voter`, and this is news.
    ///
    /// Else the voter has to be asked, and what it says from then on counts alone: nothing more is known.
    pub(super) fn have_what_precedes(&self, voter: RaftId, request: &AppendEntriesRequest<Types>) -> bool {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(elector) = known.get_mut(&voter) else { return false };
        let previous = request.prev_log_id.map(|previous| previous.index);
        let is_news = elector.leader == request.vote.leader_id
            && !request.entries.is_empty()
            && previous > elector.told
            // At its end the log goes on, and is streamed.
            && previous < Some(elector.last);
        if is_news {
            elector.told = previous;
        } else {
            known.remove(&voter);
        }
        is_news
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use openraft::vote::RaftLeaderId;

    use super::*;
    use crate::raft::types::{Entry, Vote};

    fn entry(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId { term, node_id: term }.to_committed(), index }
    }

    fn vote(term: u64, committed: bool) -> Vote {
        Vote { leader_id: LeaderId { term, node_id: 9 }, committed }
    }

    fn granted(own: LogId, theirs: LogId) -> Electors {
        let electors = Electors::default();
        let answer = VoteResponse::new(vote(5, false), Some(theirs), true);
        electors.note(2, &VoteRequest::new(vote(5, false), Some(own)), &answer);
        electors
    }

    fn probe(term: u64, previous: LogId) -> AppendEntriesRequest<Types> {
        let entries =
            vec![Entry { log_id: entry(previous.leader_id.term, previous.index + 1), payload: EntryPayload::Blank }];
        AppendEntriesRequest { vote: vote(term, true), prev_log_id: Some(previous), entries, leader_commit: None }
    }

    #[test]
    fn a_search_goes_on_without_the_voter_as_far_as_its_log_reaches() {
        let electors = granted(entry(4, 100), entry(4, 90));
        for index in [50, 75, 89] {
            assert!(electors.have_what_precedes(2, &probe(5, entry(4, index))), "{index}");
        }
        assert!(!electors.have_what_precedes(2, &probe(5, entry(4, 89))), "Raft knows, and asks for what follows");
        assert!(!electors.know(2));
    }

    #[test]
    fn nothing_is_said_for_a_voter_beyond_its_log_or_in_another_term_or_after_it_was_asked() {
        for asked in [probe(5, entry(4, 90)), probe(6, entry(4, 50))] {
            let electors = granted(entry(4, 100), entry(4, 90));
            assert!(!electors.have_what_precedes(2, &asked));
            assert!(!electors.have_what_precedes(2, &probe(5, entry(4, 60))));
        }
    }

    #[test]
    fn a_log_that_ends_in_another_leadership_may_have_what_the_new_leader_lacks() {
        assert!(granted(entry(4, 90), entry(4, 90)).know(2));
        assert!(!granted(entry(4, 90), entry(3, 80)).know(2));
        assert!(!granted(entry(4, 90), entry(4, 95)).know(2));
    }
}
