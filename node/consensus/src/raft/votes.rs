//! Writes votes so that an election waits for few fsyncs, and keeps new campaigns from interrupting a slow one.
//!
//! By default, openraft waits for five fsyncs in a row before a new leader can renew a lease. With this module, only
//! two remain:
//!
//! ```text
//!   candidate   ├ its vote ─────┤ ├ first entry ──┤
//!   voter        ├ its vote ─────┤ ├ first entry ──┤
//! ```
//!
//! - A candidate asks for votes while its own vote is being written, and leads only once that vote is on disk. If it
//!   crashes earlier, it has only sent requests in that term, which is harmless.
//! - Openraft saves a vote again when its candidate has won, with the flag `committed`. This module skips that write.
//!   No other voter relies on the flag, and a restarted voter learns it again from the next heartbeat.

use std::io;
use std::time::Duration;

use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use pando_protocol::pauses::Pauses;
use rand::RngExt;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::types::{Entry, LogId, RaftId, Types, Vote};
use crate::storage::log::LogStore;

/// After this many terms in a row have elected no leader, a voter starts to pause between its campaigns. The number is
/// above one because a healthy election may need several terms, for example if the first candidate's log is outdated.
const FREE_TERMS: u32 = 3;
/// A voter's pause between campaigns doubles with each further term that elects no leader, but at most this many times.
const MOST_DOUBLINGS: u32 = 4;
/// After writing its vote, a voter waits at most this long for the others to write theirs. Its own write may have hung
/// for hours on a full or frozen disk. Voters that need longer still refuse pre-votes while they write.
const LONGEST_WAIT_FOR_VOTES: Duration = Duration::from_secs(2);

/// Tracks whether an election is under way, so that this voter does not interrupt it with a new campaign. Clones share
/// the state.
#[derive(Debug, Clone, Default)]
pub struct Election(watch::Sender<ElectionState>);

#[derive(Debug, Clone, Copy, Default)]
struct ElectionState {
    is_writing: bool,
    /// The term of the vote that this voter has written.
    term: u64,
    /// The time until which the election counts as under way. If writing this voter's vote took 1 s, this is 1 s after
    /// the write ended, so that the other voters have time to write theirs.
    under_way_until: Option<Instant>,
    /// The time before which this voter does not campaign, because several terms in a row have elected no leader.
    paused_until: Option<Instant>,
}

impl Election {
    /// Whether this voter is writing a vote to disk, or has just written one. It then does not campaign, so that the
    /// running election can finish.
    fn is_under_way(&self) -> bool {
        let state = *self.0.borrow();
        state.is_writing || state.under_way_until.is_some_and(|end| Instant::now() < end)
    }

    /// Whether a pre-vote could interrupt the running election. `last_term` is that of the candidate's last entry. An
    /// entry of the election's term proves that a leader was elected, which this voter may have missed if its disk hung.
    pub(super) fn refuses_pre_vote(&self, last_term: u64) -> bool {
        let state = *self.0.borrow();
        self.is_under_way() && (state.is_writing || last_term < state.term)
    }

    /// Whether this voter may begin a campaign.
    pub(super) fn may_campaign(&self) -> bool {
        !self.is_under_way() && self.0.borrow().paused_until.is_none_or(|end| end <= Instant::now())
    }

    /// Waits until no vote is being written.
    pub(super) async fn written(&self) {
        _ = self.0.subscribe().wait_for(|state| !state.is_writing).await;
    }

    /// Waits until this voter's vote is on disk, and then for as long again as that write took, up to
    /// [`LONGEST_WAIT_FOR_VOTES`]. This gives the other voters time to write their votes.
    pub(super) async fn settled(&self) {
        self.written().await;
        let end = self.0.borrow().under_way_until;
        if let Some(end) = end.filter(|end| Instant::now() < *end) {
            tokio::time::sleep_until(end).await;
        }
    }
}

/// A wrapper of the Raft log that speeds up elections. A candidate's own vote is written in the background, and a vote
/// is not written a second time when its candidate has won. It also updates the [`Election`].
#[derive(Debug)]
pub struct VotingLog {
    log: LogStore,
    own: RaftId,
    election: Election,
    /// The longest election timeout. It is also the base of the growing pause after terms that elect no leader.
    timeout: Duration,
    /// The vote that openraft has saved last.
    last: Option<Vote>,
    /// The number of terms that this voter has seen since it last knew a leader.
    terms: u32,
    own_vote: Option<JoinHandle<io::Result<()>>>,
}

impl VotingLog {
    /// Wraps the log of the voter `own`. `timeout` is the longest election timeout.
    pub fn new(log: LogStore, own: RaftId, election: Election, timeout: Duration) -> Self {
        Self {
            log,
            own,
            election,
            timeout,
            last: None,
            terms: 0,
            own_vote: None,
        }
    }

    fn pause(&self) -> Duration {
        let Some(failed) = self.terms.checked_sub(FREE_TERMS + 1) else {
            return Duration::ZERO;
        };
        let pauses = Pauses::doubling(self.timeout, self.timeout * (1 << MOST_DOUBLINGS));
        pauses.nth(failed).mul_f64(rand::rng().random_range(1.0..2.0))
    }
}

impl RaftLogStorage<Types> for VotingLog {
    type LogReader = LogStore;

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        if let Some(own_vote) = self.own_vote.take() {
            own_vote.await.map_err(io::Error::other)??;
        }
        let vote = *vote;
        let last = self.last.replace(vote).map(|last| last.leader_id);
        debug_assert!(last <= Some(vote.leader_id), "a vote must never go back");
        if vote.committed {
            self.terms = 0;
            self.election.0.send_replace(ElectionState::default());
            return if last == Some(vote.leader_id) {
                Ok(())
            } else {
                self.log.save_vote(&vote).await
            };
        }
        self.terms += u32::from(last.is_none_or(|last| last.term < vote.leader_id.term));
        let mut log = self.log.clone();
        let election = self.election.clone();
        let pause = self.pause();
        election.0.send_modify(|state| state.is_writing = true);
        let writing = async move {
            let begun = Instant::now();
            let written = log.save_vote(&vote).await;
            let end = Instant::now() + begun.elapsed().min(LONGEST_WAIT_FOR_VOTES);
            let under_way_until = Some(end);
            let paused_until = Some(end + pause);
            election.0.send_replace(ElectionState {
                is_writing: false,
                term: vote.leader_id.term,
                under_way_until,
                paused_until,
            });
            written
        };
        if vote.leader_id.node_id != self.own {
            return writing.await;
        }
        self.own_vote = Some(tokio::spawn(writing));
        Ok(())
    }

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        // Openraft calls this at its start, so load the saved vote here. `save_vote` can then skip the disk write if a
        // restarted voter follows the same leader as before.
        if self.last.is_none() {
            self.last = self.log.read_vote().await?;
        }
        self.log.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.log.get_log_reader().await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.log.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.log.read_committed().await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        debug_assert!(
            !self.election.0.borrow().is_writing,
            "a vote must be on disk before any later entry is appended"
        );
        self.log.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.log.truncate_after(last).await
    }

    async fn purge(&mut self, through: LogId) -> io::Result<()> {
        self.log.purge(through).await
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::storage::log::LogOptions;

    const FSYNC: Duration = Duration::from_secs(2);
    const TIMEOUT: Duration = Duration::from_millis(300);

    /// The log of voter 1.
    fn open() -> (TempDir, VotingLog) {
        let folder = tempfile::tempdir().unwrap();
        let log = LogStore::open(folder.path(), &LogOptions::default()).unwrap();
        (folder, VotingLog::new(log, 1, Election::default(), TIMEOUT))
    }

    /// Saves a vote while the disk is blocked for [`FSYNC`]. Returns how long the call to `save_vote` has taken.
    async fn save_slowly(log: &mut VotingLog, vote: Vote) -> Duration {
        let thaw = log.log.freeze();
        let begun = Instant::now();
        tokio::spawn(async move {
            tokio::time::sleep(FSYNC).await;
            drop(thaw);
        });
        log.save_vote(&vote).await.unwrap();
        begun.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_candidate_requests_votes_before_its_own_vote_is_synced_but_leads_only_afterwards() {
        let (_folder, mut log) = open();
        let begun = Instant::now();
        save_slowly(&mut log, Vote::new(5, 1)).await;
        assert!(begun.elapsed().is_zero() && log.election.is_under_way());
        log.save_vote(&Vote::new_committed(5, 1)).await.unwrap();
        assert_eq!(
            (begun.elapsed(), log.log.read_vote().await.unwrap()),
            (FSYNC, Some(Vote::new(5, 1)))
        );
        assert!(log.election.may_campaign());
    }

    #[tokio::test(start_paused = true)]
    async fn saving_a_vote_for_another_voter_or_for_a_new_leader_waits_for_the_fsync() {
        let (_folder, mut log) = open();
        log.save_vote(&Vote::new(5, 1)).await.unwrap();
        for vote in [Vote::new(5, 2), Vote::new_committed(5, 3), Vote::new_committed(6, 3)] {
            assert_eq!(save_slowly(&mut log, vote).await, FSYNC);
            assert_eq!(log.log.read_vote().await.unwrap(), Some(vote));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_slow_vote_only_a_candidate_that_has_seen_that_election_end_gets_a_pre_vote() {
        let (_folder, mut log) = open();
        save_slowly(&mut log, Vote::new(5, 2)).await;
        let refusals = [4, 5, 6].map(|last_term| log.election.refuses_pre_vote(last_term));
        assert_eq!(refusals, [true, false, false]);
        tokio::time::sleep(FSYNC).await;
        assert!(!log.election.refuses_pre_vote(4));
    }

    #[tokio::test(start_paused = true)]
    async fn a_voter_waits_longer_after_each_failed_term_until_a_leader_is_known() {
        let (_folder, mut log) = open();
        let mut pause_in = async |vote: Vote| {
            save_slowly(&mut log, vote).await;
            let written = Instant::now();
            while !log.election.may_campaign() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            written.elapsed()
        };
        for term in 1..=3 {
            assert_eq!(pause_in(Vote::new(term, 2)).await, FSYNC);
        }
        for (term, factor) in (4..).zip([1, 2, 4, 8, 16, 16]) {
            let pause = pause_in(Vote::new(term, 2)).await - FSYNC;
            assert!(
                (TIMEOUT * factor..=TIMEOUT * factor * 2).contains(&pause),
                "{pause:?} in term {term}"
            );
        }
        assert_eq!(pause_in(Vote::new_committed(9, 2)).await, Duration::ZERO);
        assert_eq!(pause_in(Vote::new(10, 2)).await, FSYNC);
    }
}
