//! Lists the members of the Raft group, and transfers leadership.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use pando_protocol::ids::NodeName;
use pando_protocol::view::{MemberRole, MemberRow, VoterRow};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Raft;
use super::types::{LogId, RaftId, moment};
use crate::control::{RaftQuestion, Urgency, WriteGate};

/// Answers the requests that list members or transfer leadership. Each transfer runs in a task of its own, and may take
/// up to `limit`.
pub async fn answer(
    raft: Raft,
    own: RaftId,
    mut questions: mpsc::Receiver<RaftQuestion>,
    gate: WriteGate,
    limit: Duration,
) {
    while let Some(question) = questions.recv().await {
        match question {
            RaftQuestion::Voters(reply) => _ = reply.send(voters(&raft)),
            RaftQuestion::Members(reply) => _ = reply.send(members(&raft)),
            RaftQuestion::Transfer { to, urgency, reply } => {
                let gate = gate.clone();
                let raft = raft.clone();
                drop(tokio::spawn(async move {
                    _ = reply.send(transfer(&raft, own, to, urgency, &gate, limit).await);
                }));
            }
        }
    }
}

fn voters(raft: &Raft) -> Vec<VoterRow> {
    let voters = members(raft)
        .into_iter()
        .filter(|member| member.role == MemberRole::Voter);
    voters
        .map(
            |MemberRow {
                 name,
                 raft_id,
                 address,
                 lag,
                 ..
             }| VoterRow {
                name,
                raft_id,
                address,
                lag,
            },
        )
        .collect()
}

/// The members of this node's current membership, sorted by name.
pub(super) fn members(raft: &Raft) -> Vec<MemberRow> {
    let answering = answering(raft);
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let last = metrics.last_log_index.unwrap_or(0);
    let membership = metrics.membership_config.membership();
    let voters: BTreeSet<RaftId> = membership.voter_ids().collect();
    let leads = metrics.replication.is_some();
    let lag = |id: &RaftId| {
        let replication = metrics.replication.as_ref()?;
        let matched = replication.get(id)?.as_ref().map_or(0, |matched| matched.index);
        Some(last.saturating_sub(matched))
    };
    let row = |(id, node): (&RaftId, &super::types::Voter)| {
        let is_leader = *id == metrics.id && leads;
        Some(MemberRow {
            name: node.name.clone()?,
            raft_id: *id,
            role: if voters.contains(id) {
                MemberRole::Voter
            } else {
                MemberRole::Learner
            },
            address: node.address.clone(),
            lag: if is_leader { Some(0) } else { lag(id) },
            answers: leads.then(|| is_leader || answering.contains(id)),
        })
    };
    let mut rows: Vec<_> = membership.nodes().filter_map(row).collect();
    rows.sort_by(|a, b| (&a.name, a.role, a.raft_id).cmp(&(&b.name, b.role, b.raft_id)));
    rows
}

/// Transfers leadership from this node, and returns the new leader after about `limit` at most. The text of an error
/// says why the transfer failed, and what to do.
///
/// The successor and a majority should first have the whole log. Otherwise the next leader must send the missing
/// entries before it can renew a lease, and on a thin link that can outlast the leases.
pub(super) async fn transfer(
    raft: &Raft,
    own: RaftId,
    to: Option<NodeName>,
    urgency: Urgency,
    gate: &WriteGate,
    limit: Duration,
) -> Result<NodeName, String> {
    let begun = Instant::now();
    let term = raft.metrics().borrow_watched().current_term;
    let committed = raft.metrics().borrow_watched().local_committed;
    let mut pause = None;
    let target = loop {
        let voters = voters(raft);
        let is_late = begun.elapsed() >= limit.min(CATCH_UP_WITHIN);
        match choose(&voters, own, to.as_ref(), &answering(raft)) {
            Ok(target) if target.raft_id == own => return Ok(target.name),
            _ if raft.metrics().borrow_watched().current_term > term => {
                return Err("another election has begun: check with `pando cluster status` who leads".into());
            }
            Ok(target) if urgency == Urgency::Stalled => break target,
            Ok(target) if urgency == Urgency::Outpaced => {
                abstain(raft, own);
                break target;
            }
            Ok(target) if pause.is_some() && has_caught_up(&target, &voters) => break target,
            Ok(target) if is_late && urgency == Urgency::Leaving => break target,
            Ok(target) if is_late => {
                let behind = if target.lag == Some(0) {
                    "most voters are".into()
                } else {
                    format!("{} is", target.name)
                };
                return Err(format!(
                    "{behind} behind: check the lag with `pando cluster status`, and try again"
                ));
            }
            // A successor that is far behind does not hold up any write.
            Ok(target) if matched(raft, target.raft_id) < committed => {}
            Ok(_) => pause = Some(gate.pause()),
            // The successor is silent, so wait briefly and choose again. A voter that has just started, or has not yet
            // heard from this leader, will answer the next heartbeat.
            Err(NotChosen::Silent(_)) if begun.elapsed() < ANSWERED_WITHIN => {}
            Err(NotChosen::Silent(why) | NotChosen::Never(why)) => return Err(why),
        }
        tokio::time::sleep(PAUSE).await;
    };
    raft.trigger()
        .transfer_leader(target.raft_id)
        .await
        .map_err(|fatal| fatal.to_string())?;
    // From now on, openraft refuses new entries itself.
    drop(pause);
    let left = if urgency == Urgency::Leaving {
        Duration::ZERO
    } else {
        limit.saturating_sub(begun.elapsed())
    };
    let wait = raft.wait(Some(left.max(SHORTEST_ELECTION_WAIT)));
    let elected = wait.metrics(
        |now| {
            now.current_leader
                .is_some_and(|leader| leader == target.raft_id || now.current_term > term)
        },
        "an election has ended",
    );
    let leader = elected.await.ok().and_then(|now| now.current_leader);
    // The transfer has succeeded if the chosen voter won. If the request named no voter, any new leader counts as a
    // success.
    match voters(raft).into_iter().find(|voter| Some(voter.raft_id) == leader) {
        Some(winner) if winner.raft_id == target.raft_id || (to.is_none() && winner.raft_id != own) => Ok(winner.name),
        Some(winner) => Err(format!(
            "{} won the election instead of {1}: check with `pando cluster status` that {1} is up and not behind, and try again",
            winner.name, target.name
        )),
        None => Err(format!(
            "{} does not lead after {limit:?}, but on slow disks the election may still go on: check with `pando \
             cluster status` who leads, and try again if necessary",
            target.name
        )),
    }
}

/// Keeps this voter from campaigning until the others have had the time for two elections. It has the longest log, so it
/// would win, and then renew no lease until it has sent that log.
fn abstain(raft: &Raft, own: RaftId) {
    raft.runtime_config().elect(false);
    let raft = raft.clone();
    drop(tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(raft.config().election_timeout_max) * 4).await;
        raft.runtime_config()
            .elect(voters(&raft).iter().any(|voter| voter.raft_id == own));
    }));
}

/// Whether the successor and a majority of the voters have the leader's whole log.
fn has_caught_up(successor: &VoterRow, voters: &[VoterRow]) -> bool {
    let complete = voters.iter().filter(|voter| voter.lag == Some(0)).count();
    successor.lag == Some(0) && complete * 2 > voters.len()
}

/// The last entry that a voter has acknowledged to this leader.
fn matched(raft: &Raft, voter: RaftId) -> Option<LogId> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    *metrics.replication.as_ref()?.get(&voter)?
}

/// The voters that answered this leader a moment ago.
fn answering(raft: &Raft) -> BTreeSet<RaftId> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let heartbeats = metrics.heartbeat.iter().flatten();
    let fresh = heartbeats.filter(|(_, acked)| {
        acked
            .as_ref()
            .is_some_and(|acked| moment(**acked).elapsed() < ANSWERED_WITHIN)
    });
    fresh.map(|(id, _)| *id).collect()
}

/// Why no successor was chosen. The text says what to do.
#[derive(Debug, PartialEq, Eq)]
enum NotChosen {
    /// The voter that should lead next does not answer heartbeats, but it may soon do so.
    Silent(String),
    /// There is no such voter.
    Never(String),
}

/// Chooses the voter to transfer leadership to. That voter must currently answer, because the leader stops its
/// heartbeats before it knows whether the transfer works. A dead successor would leave the cluster without a leader for
/// a while.
fn choose(
    voters: &[VoterRow],
    own: RaftId,
    to: Option<&NodeName>,
    answering: &BTreeSet<RaftId>,
) -> Result<VoterRow, NotChosen> {
    let others: Vec<_> = voters.iter().filter(|voter| voter.raft_id != own).collect();
    if others.is_empty() {
        return Err(NotChosen::Never(
            "there is no other voter: a single voter always leads".into(),
        ));
    }
    let is_up = |voter: &VoterRow| voter.raft_id == own || answering.contains(&voter.raft_id);
    match to {
        None => {
            let up = others.into_iter().filter(|voter| is_up(voter) && voter.lag.is_some());
            let nearest = up.min_by_key(|voter| voter.lag).cloned();
            nearest.ok_or_else(|| NotChosen::Silent("no other voter answers: `pando cluster status` shows them".into()))
        }
        Some(name) => match voters.iter().find(|voter| voter.name == *name) {
            Some(voter) if is_up(voter) => Ok(voter.clone()),
            Some(_) => Err(NotChosen::Silent(
                "it does not answer: start it, or let another voter lead".into(),
            )),
            None => {
                let names: Vec<_> = others.iter().map(|voter| voter.name.to_string()).collect();
                Err(NotChosen::Never(format!(
                    "only another voter can lead; the others are: {}",
                    names.join(", ")
                )))
            }
        },
    }
}

/// A voter counts as up if it has answered a heartbeat within this time. A transfer of leadership also waits this long
/// for a silent successor. The time covers many heartbeats in a LAN, and two in a wide area network.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);
/// A transfer of leadership waits this long for the voters to catch up. In that time, 1 MiB reaches two voters at
/// 10 Mbit/s.
const CATCH_UP_WITHIN: Duration = Duration::from_millis(2_500);
/// A transfer of leadership waits at least this long for the result of the election.
const SHORTEST_ELECTION_WAIT: Duration = Duration::from_secs(1);
/// The pause before a transfer of leadership checks the voters again. It is short, because writes may be waiting.
const PAUSE: Duration = Duration::from_millis(5);

#[cfg(test)]
mod tests {
    use pando_node_host::transport::fixture::{Cluster, LIMIT};

    use super::*;
    use crate::raft::fixture::TestVoter;

    /// Asks the leader n1 to transfer its leadership to `to` just after n2 has died, while n1 still believes that n2 is
    /// up. Only n3 can win the election that follows.
    async fn transfer_to_dead_voter(to: Option<&str>) -> Result<NodeName, String> {
        // The transfer must start within the second in which n1 still believes that the dead n2 answers. A busy machine
        // may miss that second, so try up to five times.
        for _ in 0..5 {
            let cluster = Cluster::new("grove");
            let [n1, n2, n3] = TestVoter::led_by_first(&cluster).await;
            n1.raft.runtime_config().elect(false);
            n3.raft.runtime_config().elect(true);
            let is_chosen = || choose(&voters(&n1.raft), 1, None, &answering(&n1.raft)).is_ok_and(|to| to.raft_id == 2);
            let chosen = async {
                while !is_chosen() {
                    tokio::time::sleep(PAUSE).await;
                }
            };
            tokio::time::timeout(LIMIT, chosen).await.expect("n2 answers");
            n2.raft.shutdown().await.unwrap();
            if is_chosen() {
                let to = to.map(|name| name.parse().unwrap());
                return transfer(&n1.raft, 1, to, Urgency::Stalled, &WriteGate::default(), LIMIT * 2).await;
            }
        }
        panic!("the leader noticed the death too early");
    }

    #[tokio::test]
    async fn a_leadership_transfer_fails_and_names_the_winner_if_another_voter_wins_the_election() {
        let refusal = transfer_to_dead_voter(Some("n2")).await.unwrap_err();
        assert!(refusal.contains("n3 won the election instead of n2"), "{refusal}");
    }

    #[tokio::test]
    async fn a_leadership_transfer_without_a_target_accepts_any_other_winner() {
        assert_eq!(transfer_to_dead_voter(None).await, Ok("n3".parse().unwrap()));
    }

    fn voter(name: &str, raft_id: RaftId, lag: u64) -> VoterRow {
        VoterRow {
            name: name.parse().unwrap(),
            raft_id,
            address: String::new(),
            lag: Some(lag),
        }
    }

    #[test]
    fn leadership_is_moved_only_to_a_voter_that_answers() {
        let voters = [voter("n1", 1, 0), voter("n2", 2, 0), voter("n3", 3, 7)];
        let choose = |to: Option<&str>, answering: &[RaftId]| {
            let to = to.map(|name| name.parse().unwrap());
            let chosen = choose(&voters, 1, to.as_ref(), &answering.iter().copied().collect());
            chosen.map(|voter| voter.raft_id)
        };
        assert_eq!(choose(None, &[2, 3]), Ok(2));
        assert_eq!(
            choose(None, &[3]),
            Ok(3),
            "the other one's log is as near, but it is gone"
        );
        let is_silent = |not: Result<RaftId, NotChosen>| matches!(not, Err(NotChosen::Silent(_)));
        assert!(is_silent(choose(None, &[])));
        assert_eq!(choose(Some("n3"), &[3]), Ok(3));
        assert_eq!(choose(Some("n1"), &[]), Ok(1));
        assert!(is_silent(choose(Some("n2"), &[3])));
        let unknown = NotChosen::Never("only another voter can lead; the others are: n2, n3".into());
        assert_eq!(choose(Some("n9"), &[2, 3]), Err(unknown));
    }

    #[test]
    fn the_successor_and_a_majority_must_have_the_whole_log() {
        let may_second_lead = |lags: &[u64]| {
            let voters = Vec::from_iter((1..).zip(lags).map(|(id, lag)| voter("n", id, *lag)));
            has_caught_up(&voters[1], &voters)
        };
        assert!(may_second_lead(&[0, 0, 9]) && may_second_lead(&[0, 0, 9, 0, 9]));
        assert!(!may_second_lead(&[0, 1, 0]) && !may_second_lead(&[0, 0, 1, 1, 1]));
    }

    #[test]
    fn a_single_voter_cannot_transfer_its_leadership() {
        let alone = [voter("n1", 1, 0)];
        assert_eq!(
            choose(&alone, 1, None, &BTreeSet::new()),
            Err(NotChosen::Never(
                "there is no other voter: a single voter always leads".into()
            ))
        );
    }
}
