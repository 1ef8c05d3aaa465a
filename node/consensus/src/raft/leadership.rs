//! Derives the current leader from Raft's metrics, and confirms with a majority on request that this node still leads.

use std::time::Duration;

use openraft::LinearizerOption;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use pando_node_host::deadline::until;
use pando_node_host::directory::KnownMembers;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Raft;
use super::fatal::reason;
use super::types::{CommittedLeaderId, Types, moment};
use crate::control::{Leader, Leadership, Proof, ProofRequest, Published, QuorumCheck};

const STATE_ENDED: &str = "the state machine has ended";
const CORE_ENDED: &str = "raft's core has ended";
/// The most waiting requests to confirm this node's leadership that are served together by one round of heartbeats.
const REQUESTS_PER_PROOF: usize = 4_096;
/// A membership change is given up if Raft commits no entry for this long, so that the request for it does not hang
/// forever.
const LONGEST_STALL: Duration = Duration::from_secs(30);

/// Follows Raft's metrics and the applied state, and publishes who leads. If no majority has answered this leader for
/// `silence`, it names no leader, because another voter may lead by then.
///
/// `known` is the newest list of Raft members that this node has received outside the log. A voter that was removed
/// while it was away gets no more log entries, so only this list can tell it to stop campaigning. `is_founding_voter`
/// says whether this node counts as a voter before the first membership exists.
///
/// This returns only if Raft's core or the state machine has stopped. The error gives the reason, and the process must
/// then exit.
pub async fn follow(
    raft: Raft,
    is_founding_voter: bool,
    mut known: watch::Receiver<KnownMembers>,
    mut published: watch::Receiver<Published>,
    leadership: watch::Sender<Leadership>,
    silence: Duration,
    state_ended: CancellationToken,
) -> Result<(), String> {
    // Openraft has two channels of metrics. The loop below mostly waits on `server_metrics`, which changes only if the
    // leader or the members change. The full `metrics` would wake the loop for every entry and heartbeat.
    let mut server_metrics = raft.server_metrics();
    let mut metrics = raft.metrics();
    let mut leader_term = LeaderTerm::default();
    loop {
        if let Err(fatal) = &metrics.borrow_watched().running_state {
            return Err(reason(fatal));
        }
        // `borrow_and_update` marks each watched value as seen, so any later change wakes the `select!` below.
        let seen = server_metrics.borrow_and_update().clone();
        let before = leadership.borrow().clone();
        let votes = votes(&seen, is_founding_voter, &known.borrow_and_update());
        let now = read(
            &raft,
            &seen,
            &published.borrow_and_update(),
            &before,
            &mut leader_term,
            silence,
        );
        let named_until = if now.leader.is_some() {
            leader_term.quorum_acked.map(|quorum_acked| quorum_acked + silence)
        } else {
            None
        };
        let now = Leadership { votes, ..now };
        debug_assert!(now.term >= before.term, "the term went back");
        if now != before {
            report(&before, &now);
            // Any other change must not end the abstention of a leader that transfers leadership.
            if now.votes != before.votes {
                raft.runtime_config().elect(now.votes);
            }
            leadership.send_replace(now);
        }
        let is_unnamed = leadership.borrow().leader.is_none();
        let is_beginning = leader_term.ready != leader_term.id;
        let silence_begins = until(named_until);
        tokio::select! {
            biased;
            () = state_ended.cancelled() => return Err(why_ended(&raft, STATE_ENDED)),
            changed = server_metrics.changed() => if changed.is_err() { return Err(why_ended(&raft, CORE_ENDED)) },
            // While no leader is known, also wake on every change of Raft's detailed `metrics`. This node may be a
            // leader that has lost its majority, and only these metrics show when the majority answers again.
            changed = metrics.changed(), if is_unnamed => if changed.is_err() { return Err(why_ended(&raft, CORE_ENDED)) },
            // If this node was just elected, wake on changes of the state, to notice when its first entry is applied.
            changed = published.changed(), if is_beginning => if changed.is_err() { return Err(why_ended(&raft, STATE_ENDED)) },
            changed = known.changed() => if changed.is_err() { return Err("the directory has ended".into()) },
            () = silence_begins => {}
        }
    }
}

/// Returns the message of the fatal error that has stopped Raft's core, or `otherwise` if Raft reports no such error.
fn why_ended(raft: &Raft, otherwise: &str) -> String {
    let metrics = raft.metrics();
    let state = &metrics.borrow_watched().running_state;
    state.as_ref().err().map_or_else(|| otherwise.into(), reason)
}

/// What this node knows about the term in which it leads.
#[derive(Default)]
struct LeaderTerm {
    /// The term, or `None` if this node does not lead.
    id: Option<CommittedLeaderId>,
    /// The term in which this node leads, once its first entry is applied.
    ready: Option<CommittedLeaderId>,
    /// When a majority last answered. It is `None` for a single voter, which cannot lose its majority.
    quorum_acked: Option<Instant>,
}

fn votes(server_metrics: &RaftServerMetrics<Types>, is_founding_voter: bool, known: &KnownMembers) -> bool {
    let own = server_metrics.id;
    let index = server_metrics.membership_config.log_id().as_ref().map(|id| id.index);
    if known.denies(own, index) {
        return false;
    }
    // Also trust the list of members that the leader has sent. It may name this node as a voter before the log entry
    // with that membership has arrived here.
    let is_announced = known
        .members
        .members
        .iter()
        .any(|member| member.raft_id == own && member.votes);
    match index {
        None => is_founding_voter,
        Some(_) => {
            is_announced
                || server_metrics
                    .membership_config
                    .membership()
                    .voter_ids()
                    .any(|id| id == own)
        }
    }
}

fn read(
    raft: &Raft,
    server_metrics: &RaftServerMetrics<Types>,
    published: &Published,
    before: &Leadership,
    leader_term: &mut LeaderTerm,
    silence: Duration,
) -> Leadership {
    let membership = server_metrics.membership_config.membership();
    let mut leader = server_metrics.current_leader.and_then(|id| {
        let voter = membership.get_node(&id)?;
        Some(Leader {
            name: voter.name.clone()?,
            address: voter.address.clone(),
        })
    });
    let mut epoch = before.epoch;
    let leads = match own_leadership(server_metrics) {
        None => {
            *leader_term = LeaderTerm::default();
            false
        }
        // Count this node as the leader only once it has applied an entry of its own term. Its state then includes all
        // entries of earlier terms.
        Some(id) => {
            if leader_term.id != Some(id) {
                *leader_term = LeaderTerm {
                    id: Some(id),
                    ready: None,
                    quorum_acked: None,
                };
            }
            let applied_own = published.applied.is_some_and(|applied| applied.leader_id == id);
            if applied_own && leader_term.ready != Some(id) {
                leader_term.ready = Some(id);
                epoch += 1;
            }
            // Find out when a majority last answered this leader. Before the first answer to a heartbeat, use the time
            // of the election.
            let quorum_acked = raft.metrics().borrow_watched().last_quorum_acked;
            let quorum_acked = quorum_acked.map(|quorum_acked| moment(*quorum_acked));
            let quorum_acked = quorum_acked.or(leader_term.quorum_acked).unwrap_or_else(Instant::now);
            let is_alone = membership.voter_ids().all(|voter| voter == server_metrics.id);
            leader_term.quorum_acked = if is_alone { None } else { Some(quorum_acked) };
            leader_term.ready == Some(id)
        }
    };
    let lost_since = leader_term
        .quorum_acked
        .filter(|quorum_acked| quorum_acked.elapsed() >= silence);
    if lost_since.is_some() {
        leader = None;
    }
    let without_since = match (&leader, before.without_since.or(lost_since)) {
        (Some(_), _) => None,
        (None, Some(since)) => Some(since),
        (None, None) => Some(Instant::now()),
    };
    let changed_at = if leader == before.leader {
        before.changed_at
    } else {
        Instant::now()
    };
    let term = server_metrics.vote.leader_id.term;
    Leadership {
        leader,
        term,
        leads,
        epoch,
        votes: before.votes,
        without_since,
        changed_at,
    }
}

/// The term in which this node leads, or `None` if it cannot write entries yet. Openraft's metrics name a leader as
/// soon as it has won the election. But openraft accepts its entries only once it has also marked the leader's vote as
/// `committed`, so this checks both (see [`openraft::Raft::as_leader`]).
fn own_leadership(server_metrics: &RaftServerMetrics<Types>) -> Option<CommittedLeaderId> {
    let has_won = server_metrics.state.is_leader() && server_metrics.current_leader == Some(server_metrics.id);
    (has_won && server_metrics.vote.committed).then_some(server_metrics.vote.leader_id)
}

fn report(before: &Leadership, now: &Leadership) {
    let name = |leadership: &Leadership| leadership.leader.as_ref().map(|leader| leader.name.to_string());
    if name(before) != name(now) {
        match name(now) {
            Some(leader) => tracing::info!(leader, term = now.term, "leader"),
            None => tracing::info!(term = now.term, "no leader is known"),
        }
    }
    match (before.votes, now.votes) {
        (true, false) => tracing::info!("this node is not a voter: it runs children and forwards requests"),
        (false, true) => tracing::info!("this node is a voter"),
        (true, true) | (false, false) => {}
    }
    if now.leads && !before.leads {
        tracing::info!(term = now.term, "this node leads and has applied its own first entry");
    }
}

/// Answers requests to confirm that this node still leads. One round of heartbeats serves all waiting requests of the
/// same [`Proof`] kind. Each round runs in a task of its own, because it may take a while.
pub async fn prove(raft: Raft, mut requests: mpsc::Receiver<ProofRequest>, limit: Duration) {
    let mut waiting = Vec::new();
    while requests.recv_many(&mut waiting, REQUESTS_PER_PROOF).await > 0 {
        let [regular, prompt] = [Proof::NextHeartbeat, Proof::ImmediateHeartbeat].map(|proof_kind| {
            (
                proof_kind,
                waiting
                    .extract_if(.., |request| request.proof_kind == proof_kind)
                    .collect(),
            )
        });
        for (proof_kind, requests) in [regular, prompt, (Proof::Linearizable, std::mem::take(&mut waiting))] {
            if requests.is_empty() {
                continue;
            }
            // Give the leadership checks for lease renewals three times as long as those for reads. Such a check may
            // have to wait for the running round of heartbeats to end, and then for the whole next round.
            let raft = raft.clone();
            let limit = if proof_kind == Proof::Linearizable {
                limit
            } else {
                limit * 3
            };
            drop(tokio::spawn(async move {
                // Add an outer timeout, because openraft waits without a time limit for committed entries to be
                // applied.
                let proven = tokio::time::timeout(limit * 2, is_proven(&raft, proof_kind, limit))
                    .await
                    .unwrap_or(false);
                for request in requests {
                    _ = request.reply.send(proven);
                }
            }));
        }
    }
}

/// Returns a check of whether this node leads and a majority has answered it within `within`. Any thread can call the
/// check.
pub fn quorum_check(raft: &Raft, within: Duration) -> QuorumCheck {
    let metrics = raft.metrics();
    QuorumCheck::new(move || {
        let metrics = metrics.borrow_watched();
        let quorum_acked = metrics.last_quorum_acked.map(|quorum_acked| moment(*quorum_acked));
        metrics.state.is_leader() && quorum_acked.is_some_and(|quorum_acked| quorum_acked.elapsed() < within)
    })
}

/// Awaits `writing`, a write to the Raft log, for as long as Raft makes progress. There is no fixed deadline, because
/// slow disks or links may delay the write.
///
/// This gives up if no majority has answered for `silence`, or if nothing was committed for [`LONGEST_STALL`]. It then
/// returns the time that it has waited as the error.
pub(super) async fn while_quorum_answers<T>(
    raft: &Raft,
    silence: Duration,
    writing: impl Future<Output = T>,
) -> Result<T, Duration> {
    let committed_with_quorum = || {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let has_quorum = metrics
            .last_quorum_acked
            .is_some_and(|at| moment(*at).elapsed() < silence * 3 / 4);
        has_quorum.then(|| metrics.local_committed.map_or(0, |id| id.index))
    };
    while_moving(committed_with_quorum, silence, writing).await
}

/// Runs `work` for as long as the log index that `position` returns keeps changing. It checks once in each `period`,
/// and gives up if that index is `None` or has not changed for [`LONGEST_STALL`]. The error is the time that it has
/// waited.
async fn while_moving<T>(
    position: impl Fn() -> Option<u64>,
    period: Duration,
    work: impl Future<Output = T>,
) -> Result<T, Duration> {
    let mut work = std::pin::pin!(work);
    let begun = Instant::now();
    let mut last = position();
    let mut moved = begun;
    loop {
        if let Ok(done) = tokio::time::timeout(period, &mut work).await {
            return Ok(done);
        }
        let now = position();
        if now != last {
            last = now;
            moved = Instant::now();
        }
        if now.is_none() || moved.elapsed() >= LONGEST_STALL {
            return Err(begun.elapsed());
        }
    }
}

/// Confirms with a round of heartbeats that this node still leads.
///
/// Openraft's leader lease, a time after each heartbeat in which followers refuse to vote, would save that round. It is
/// unsafe here, because Pando's voters elect a successor at once if their connection to the leader closes.
async fn is_proven(raft: &Raft, proof_kind: Proof, limit: Duration) -> bool {
    let now = proof_kind == Proof::Linearizable;
    let option =
        LinearizerOption::new(Some(Duration::ZERO), proof_kind != Proof::NextHeartbeat).with_wait_timeout(limit);
    match raft.get_read_linearizer(option).await {
        // To renew leases, this leader need not apply its newest entries first. It is enough that it has applied one
        // entry of its own term, and with it all entries of earlier leaders.
        Ok(linearizer)
            if !now
                && linearizer
                    .applied()
                    .is_some_and(|applied| applied.leader_id == *linearizer.read_log_id().committed_leader_id()) =>
        {
            true
        }
        Ok(linearizer) => linearizer.await_ready(raft).await.is_ok(),
        Err(error) => {
            tracing::debug!(%error, "leadership is not proven");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use openraft::ServerState;

    use super::super::types::{LeaderId, Vote};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_membership_change_waits_for_a_slow_log_but_fails_if_the_log_makes_no_progress() {
        let period = Duration::from_secs(1);
        let begun = Instant::now();
        let work = || tokio::time::sleep(LONGEST_STALL * 4);
        assert_eq!(
            while_moving(|| Some(begun.elapsed().as_secs() / 20), period, work()).await,
            Ok(())
        );
        assert_eq!(while_moving(|| Some(7), period, work()).await, Err(LONGEST_STALL));
        assert_eq!(while_moving(|| None, period, work()).await, Err(period));
    }

    #[test]
    fn a_node_counts_as_leader_only_once_its_own_vote_is_committed() {
        let mut server_metrics = RaftServerMetrics::<Types> {
            id: 1,
            vote: Vote::new(3, 1),
            state: ServerState::Leader,
            current_leader: Some(1),
            last_leader_contact: None,
            membership_config: Arc::default(),
            committed_membership_config: Arc::default(),
        };
        assert_eq!(own_leadership(&server_metrics), None);
        server_metrics.vote = Vote::new_committed(3, 1);
        assert_eq!(own_leadership(&server_metrics), Some(LeaderId { term: 3, node_id: 1 }));
        server_metrics.id = 2;
        assert_eq!(own_leadership(&server_metrics), None);
    }
}
