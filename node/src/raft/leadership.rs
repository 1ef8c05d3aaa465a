//! Who leads, from Raft's metrics; and the answers to questions for proof.

use std::time::Duration;

use openraft::LinearizerOption;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Raft;
use super::fatal::reason;
use super::types::{CommittedLeaderId, Types, moment};
use crate::control::{IsFollowed, Leader, Leadership, ProofRequest, Published, Urgency};
use crate::directory::KnownMembers;
use crate::wakeups::chore_at;

const STATE_ENDED: &str = "the state machine has ended";
const CORE_ENDED: &str = "raft's core has ended";
/// Questions that one round answers.
const QUESTIONS: usize = 4_096;
/// The longest wait for a change of members. Disks that hang must not hold up all later changes.
const LONGEST_WRITE: Duration = Duration::from_secs(30);

/// Follows Raft's metrics and the applied state, and publishes who leads. A leader to which no majority answered for `silence`
/// is not named: another one may lead. Ends with the reason when Raft's core or the state machine is dead: the process must end
/// then, and whoever supervises it starts it again.
///
/// `known` is what the cluster last said of its members. A voter that was taken out while it was away finds it there, not in
/// its log, and campaigns no more. `founds`: whether it is a voter while there is no membership.
#[allow(clippy::too_many_arguments)] // One call; a struct would only name them again.
pub async fn follow(
    raft: Raft,
    founds: bool,
    mut known: watch::Receiver<KnownMembers>,
    mut published: watch::Receiver<Published>,
    leadership: watch::Sender<Leadership>,
    silence: Duration,
    state_ended: CancellationToken,
    stop: CancellationToken,
) -> Result<(), String> {
    // Who leads and who votes; the other metrics change with every entry and every heartbeat.
    let mut standing = raft.server_metrics();
    let mut metrics = raft.metrics();
    let mut reign = Reign::default();
    loop {
        if let Err(fatal) = &metrics.borrow_watched().running_state {
            return Err(reason(fatal));
        }
        // Seen before it is read: what changes meanwhile is read again.
        let seen = standing.borrow_and_update().clone();
        let before = leadership.borrow().clone();
        let votes = votes(&seen, founds, &known.borrow_and_update());
        let now = read(&raft, &seen, &published.borrow_and_update(), &before, &mut reign, silence);
        let named_until = reign.followed.filter(|_| now.leader.is_some()).map(|followed| followed + silence);
        let now = Leadership { votes, ..now };
        if now != before {
            report(&before, &now);
            raft.runtime_config().elect(now.votes);
            leadership.send_replace(now);
        }
        let (is_unnamed, is_beginning) = (leadership.borrow().leader.is_none(), reign.ready != reign.id);
        let silence_begins = async {
            match named_until {
                Some(moment) => chore_at(moment).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            () = state_ended.cancelled() => return Err(why_ended(&raft, STATE_ENDED)),
            changed = standing.changed() => if changed.is_err() { return Err(why_ended(&raft, CORE_ENDED)) },
            // A majority may follow again.
            changed = metrics.changed(), if is_unnamed => if changed.is_err() { return Err(why_ended(&raft, CORE_ENDED)) },
            // Its own first entry is about to be applied.
            changed = published.changed(), if is_beginning => if changed.is_err() { return Err(why_ended(&raft, STATE_ENDED)) },
            changed = known.changed() => if changed.is_err() { return Err("the directory has ended".into()) },
            () = silence_begins => {}
        }
    }
}

/// What Raft's core said before it ended, which ends the state machine too; `otherwise` where it said nothing.
fn why_ended(raft: &Raft, otherwise: &str) -> String {
    let metrics = raft.metrics();
    let state = &metrics.borrow_watched().running_state;
    state.as_ref().err().map_or_else(|| otherwise.into(), reason)
}

/// Returns at that moment; never where there is none.
pub(crate) async fn until(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

/// What is kept of a leadership of this node's own.
#[derive(Default)]
struct Reign {
    /// Which one; `None` where another node leads, or nobody.
    id: Option<CommittedLeaderId>,
    /// The leadership whose own first entry is applied.
    ready: Option<CommittedLeaderId>,
    /// When a majority followed last, where that can end: not of one voter alone.
    followed: Option<Instant>,
}

/// The state of leadership before anything is known.
pub fn unknown() -> Leadership {
    let without_since = Some(Instant::now());
    Leadership { leader: None, term: 0, leads: false, round: 0, votes: true, without_since }
}

fn votes(standing: &RaftServerMetrics<Types>, founds: bool, known: &KnownMembers) -> bool {
    let own = standing.id;
    let index = standing.membership_config.log_id().as_ref().map(|id| id.index);
    if known.denies(own, index) {
        return false;
    }
    // An entry of a membership that is not known here yet came with the word that this id votes.
    let is_told = known.members.members.iter().any(|member| member.raft_id == own && member.votes);
    match index {
        None => founds,
        Some(_) => is_told || standing.membership_config.membership().voter_ids().any(|id| id == own),
    }
}

fn read(
    raft: &Raft,
    standing: &RaftServerMetrics<Types>,
    published: &Published,
    before: &Leadership,
    reign: &mut Reign,
    silence: Duration,
) -> Leadership {
    let membership = standing.membership_config.membership();
    let mut leader = standing.current_leader.and_then(|id| {
        let voter = membership.get_node(&id)?;
        Some(Leader { name: voter.name.clone()?, address: voter.address.clone() })
    });
    let mut round = before.round;
    let leads = match own_leadership(standing) {
        None => {
            *reign = Reign::default();
            false
        }
        // Everything before its own first entry is applied exactly when an entry of its own leadership is.
        Some(id) => {
            if reign.id != Some(id) {
                *reign = Reign { id: Some(id), ready: None, followed: None };
            }
            let applied_own = published.applied.is_some_and(|applied| applied.leader_id == id);
            if applied_own && reign.ready != Some(id) {
                reign.ready = Some(id);
                round += 1;
            }
            // Before the first answer it is the election that a majority took part in.
            let followed = raft.metrics().borrow_watched().last_quorum_acked;
            let followed = followed.map(|followed| moment(*followed));
            let followed = followed.or(reign.followed).unwrap_or_else(Instant::now);
            let is_alone = membership.voter_ids().all(|voter| voter == standing.id);
            reign.followed = Some(followed).filter(|_| !is_alone);
            reign.ready == Some(id)
        }
    };
    let lost_since = reign.followed.filter(|followed| followed.elapsed() >= silence);
    leader = leader.filter(|_| lost_since.is_none());
    let without_since = match (&leader, before.without_since.or(lost_since)) {
        (Some(_), _) => None,
        (None, Some(since)) => Some(since),
        (None, None) => Some(Instant::now()),
    };
    Leadership { leader, term: standing.vote.leader_id.term, leads, round, votes: before.votes, without_since }
}

/// The leadership that this node has, once its log says so. Metrics name a leader as soon as it has won; until its vote is on disk
/// as committed, Raft takes no entry of that leadership ([`openraft::Raft::as_leader`]).
fn own_leadership(standing: &RaftServerMetrics<Types>) -> Option<CommittedLeaderId> {
    let has_won = standing.state.is_leader() && standing.current_leader == Some(standing.id);
    (has_won && standing.vote.committed).then_some(standing.vote.leader_id)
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

/// Answers questions for proof until `stop`. One round answers all that wait when it begins; it runs in a task of its own, since it
/// may wait.
pub async fn prove(raft: Raft, mut questions: mpsc::Receiver<ProofRequest>, limit: Duration, stop: CancellationToken) {
    let mut waiting = Vec::new();
    loop {
        let came = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            came = questions.recv_many(&mut waiting, QUESTIONS) => came,
        };
        if came == 0 {
            return;
        }
        let (regular, now): (Vec<_>, Vec<_>) =
            waiting.drain(..).partition(|question| question.urgency == Urgency::Regular);
        for (urgency, questions) in [(Urgency::Regular, regular), (Urgency::Now, now)] {
            if questions.is_empty() {
                continue;
            }
            // A beat may have to wait for the heartbeat under way and for the next one. Nobody gains if it gives up early.
            let (raft, limit) = (raft.clone(), if urgency == Urgency::Regular { limit * 3 } else { limit });
            drop(tokio::spawn(async move {
                // Waiting until all is applied has no limit of its own.
                let proven = tokio::time::timeout(limit * 2, is_proven(&raft, urgency, limit)).await.unwrap_or(false);
                for question in questions {
                    _ = question.reply.send(proven);
                }
            }));
        }
    }
}

/// Tells on any thread whether this node leads, and a majority has followed it within `of_late`.
pub fn is_followed(raft: &Raft, of_late: Duration) -> IsFollowed {
    let metrics = raft.metrics();
    IsFollowed::by(move || {
        let metrics = metrics.borrow_watched();
        let followed = metrics.last_quorum_acked.map(|followed| moment(*followed));
        metrics.state.is_leader() && followed.is_some_and(|followed| followed.elapsed() < of_late)
    })
}

/// Runs `writing` while a majority answers this leader, because slow disks or links may hold it up.
///
/// # Errors
/// The time waited, if no majority has answered for `silence` or the write has taken [`LONGEST_WRITE`].
pub(super) async fn while_followed<T, SM: openraft::storage::RaftStateMachine<Types>>(
    raft: &openraft::Raft<Types, SM>,
    silence: Duration,
    writing: impl Future<Output = T>,
) -> Result<T, Duration> {
    let (mut writing, begun) = (std::pin::pin!(writing), Instant::now());
    loop {
        if let Ok(written) = tokio::time::timeout(silence, &mut writing).await {
            return Ok(written);
        }
        let followed = raft.metrics().borrow_watched().last_quorum_acked.map(|at| moment(at.into_inner()));
        if followed.is_none_or(|followed| followed.elapsed() >= silence * 3 / 4) || begun.elapsed() >= LONGEST_WRITE {
            return Err(begun.elapsed());
        }
    }
}

/// No read here may rely on a leader lease: the closed-leader signal deposes a leader inside it.
async fn is_proven(raft: &Raft, urgency: Urgency, limit: Duration) -> bool {
    let now = urgency == Urgency::Now;
    let option = LinearizerOption::new(Some(Duration::ZERO), now).with_wait_timeout(limit);
    match raft.get_read_linearizer(option).await {
        // A beat does not wait for the rules. It is enough that this leader has applied everything of earlier leaders.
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

    #[test]
    fn a_node_leads_once_its_vote_is_on_disk_as_committed_so_that_its_first_proposal_is_taken() {
        let mut standing = RaftServerMetrics::<Types> {
            id: 1,
            vote: Vote::new(3, 1),
            state: ServerState::Leader,
            current_leader: Some(1),
            membership_config: Arc::default(),
            committed_membership_config: Arc::default(),
        };
        assert_eq!(own_leadership(&standing), None);
        standing.vote = Vote::new_committed(3, 1);
        assert_eq!(own_leadership(&standing), Some(LeaderId { term: 3, node_id: 1 }));
        standing.id = 2;
        assert_eq!(own_leadership(&standing), None);
    }
}
