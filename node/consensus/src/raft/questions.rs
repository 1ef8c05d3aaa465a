//! Lists the members of the Raft group, and transfers leadership.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use pando_protocol::ids::NodeName;
use pando_protocol::view::{MemberRole, MemberRow, VoterRow};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Raft;
use super::types::{RaftId, moment};
use crate::control::RaftQuestion;

/// Answers the requests that list members or transfer leadership. Each transfer runs in a task of its own, and may take
/// up to `limit`.
pub async fn answer(raft: Raft, own: RaftId, mut questions: mpsc::Receiver<RaftQuestion>, limit: Duration) {
    while let Some(question) = questions.recv().await {
        match question {
            RaftQuestion::Voters(reply) => _ = reply.send(voters(&raft)),
            RaftQuestion::Members(reply) => _ = reply.send(members(&raft)),
            RaftQuestion::Transfer { to, reply } => {
                let raft = raft.clone();
                drop(tokio::spawn(async move {
                    _ = reply.send(transfer(&raft, own, to, limit).await);
                }));
            }
        }
    }
}

fn voters(raft: &Raft) -> Vec<VoterRow> {
    let voters = members(raft).into_iter().filter(|member| member.role == MemberRole::Voter);
    voters.map(|MemberRow { name, raft_id, address, lag, .. }| VoterRow { name, raft_id, address, lag }).collect()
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
            role: if voters.contains(id) { MemberRole::Voter } else { MemberRole::Learner },
            address: node.address.clone(),
            lag: if is_leader { Some(0) } else { lag(id) },
            answers: leads.then(|| is_leader || answering.contains(id)),
        })
    };
    let mut rows: Vec<_> = membership.nodes().filter_map(row).collect();
    rows.sort_by(|a, b| (&a.name, a.role, a.raft_id).cmp(&(&b.name, b.role, b.raft_id)));
    rows
}

/// Transfers leadership from this node, and returns the new leader within `limit`. The text of an error says why the
/// transfer failed, and what to do.
pub(super) async fn transfer(
    raft: &Raft,
    own: RaftId,
    to: Option<NodeName>,
    limit: Duration,
) -> Result<NodeName, String> {
    let begun = Instant::now();
    let target = loop {
        match choose(&voters(raft), own, to.as_ref(), &answering(raft)) {
            Ok(target) => break target,
            // The successor is silent, so wait briefly and choose again. A voter that has just started, or has not yet
            // heard from this leader, will answer the next heartbeat.
            Err(NotChosen::Silent(_)) if begun.elapsed() < ANSWERED_WITHIN => tokio::time::sleep(PAUSE).await,
            Err(NotChosen::Silent(why) | NotChosen::Never(why)) => return Err(why),
        }
    };
    if target.raft_id == own {
        return Ok(target.name);
    }
    let term = raft.metrics().borrow_watched().current_term;
    raft.trigger().transfer_leader(target.raft_id).await.map_err(|fatal| fatal.to_string())?;
    let wait = raft.wait(Some(limit.saturating_sub(begun.elapsed())));
    let elected = wait.metrics(
        |now| now.current_leader.is_some_and(|leader| leader == target.raft_id || now.current_term > term),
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

/// The voters that answered this leader a moment ago.
fn answering(raft: &Raft) -> BTreeSet<RaftId> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let heartbeats = metrics.heartbeat.iter().flatten();
    let fresh =
        heartbeats.filter(|(_, acked)| acked.as_ref().is_some_and(|acked| moment(**acked).elapsed() < ANSWERED_WITHIN));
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
        return Err(NotChosen::Never("there is no other voter: a single voter always leads".into()));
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
            Some(_) => Err(NotChosen::Silent("it does not answer: start it, or let another voter lead".into())),
            None => {
                let names: Vec<_> = others.iter().map(|voter| voter.name.to_string()).collect();
                Err(NotChosen::Never(format!("only another voter can lead; the others are: {}", names.join(", "))))
            }
        },
    }
}

/// A voter counts as up if it has answered a heartbeat within this time. A transfer of leadership also waits this long
/// for a silent successor. The time covers many heartbeats in a LAN, and two in a wide area network.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);
/// The pause before a transfer of leadership checks again which voters answer.
const PAUSE: Duration = Duration::from_millis(20);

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
                return transfer(&n1.raft, 1, to.map(|name| name.parse().unwrap()), LIMIT * 2).await;
            }
        }
        panic!("the leader noticed the death too early");
    }

    #[tokio::test]
    async fn a_transfer_ends_with_the_election_and_names_another_winner() {
        let refusal = transfer_to_dead_voter(Some("n2")).await.unwrap_err();
        assert!(refusal.contains("n3 won the election instead of n2"), "{refusal}");
    }

    #[tokio::test]
    async fn a_transfer_without_a_name_accepts_another_winner() {
        assert_eq!(transfer_to_dead_voter(None).await, Ok("n3".parse().unwrap()));
    }

    fn voter(name: &str, raft_id: RaftId, lag: u64) -> VoterRow {
        VoterRow { name: name.parse().unwrap(), raft_id, address: String::new(), lag: Some(lag) }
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
        assert_eq!(choose(None, &[3]), Ok(3), "the other one's log is as near, but it is gone");
        let is_silent = |not: Result<RaftId, NotChosen>| matches!(not, Err(NotChosen::Silent(_)));
        assert!(is_silent(choose(None, &[])));
        assert_eq!(choose(Some("n3"), &[3]), Ok(3));
        assert_eq!(choose(Some("n1"), &[]), Ok(1));
        assert!(is_silent(choose(Some("n2"), &[3])));
        let unknown = NotChosen::Never("only another voter can lead; the others are: n2, n3".into());
        assert_eq!(choose(Some("n9"), &[2, 3]), Err(unknown));
    }

    #[test]
    fn one_voter_alone_has_nobody_to_lead_in_its_place() {
        let alone = [voter("n1", 1, 0)];
        assert_eq!(
            choose(&alone, 1, None, &BTreeSet::new()),
            Err(NotChosen::Never("there is no other voter: a single voter always leads".into()))
        );
    }
}
