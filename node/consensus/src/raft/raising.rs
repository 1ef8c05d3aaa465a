//! Switches the cluster to a newer version of the rules, the logic of the state machine, once every voter knows it.
//! All voters thus apply the same rules while a cluster is upgraded node by node.
//!
//! If the state follows older rules than this build knows, the leader asks every member for its version. It proposes
//! the lowest answer if all voters have answered and that version is higher than the state's.
//!
//! The version of a learner counts if the learner answers. It may soon be promoted, which would be refused if it did
//! not know the rules. A voter that is silent, or that answers with another Raft id, prevents the raise, because its
//! version is unknown. A voter that later returns with an older program notices the newer state, and stops with an
//! error.
//!
//! The raise to [`OLDEST_LIVE_RULES`] is different. It needs only a majority, and the proposer makes it before all else.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use pando_node_host::transport::Peers;
use pando_protocol::added::OLDEST_LIVE_RULES;
use pando_supervision::Command;

use super::Raft;
use super::bootstrap::IntroductionResult;
use super::introductions::introduce;
use super::types::{RaftId, Voter};
use super::wire::Introduction;
use crate::control::Control;
use crate::storage::log::LogStore;

/// How often the leader asks the Raft members again which version of the state machine's rules they know, while an
/// upgrade is incomplete. Asking faster would not help, because an upgrade takes minutes anyway.
const ASK_EVERY: Duration = Duration::from_millis(200);

/// Switches the cluster to a newer version of the state machine's rules as soon as all voters know that version.
/// `known` is the newest version that this node knows. This never returns.
pub async fn raise(raft: Raft, control: Control, peers: Peers, known: u32) {
    let mut last_logged = String::new();
    loop {
        let version = control.leads_by_rules_below(known).await.max(OLDEST_LIVE_RULES);
        match known_to_all(&raft, &peers, known).await {
            Ok(all) if all > version => {
                tracing::info!(
                    version = all,
                    "every voter knows newer rules: switching the cluster to them"
                );
                // Ignore a failure. It means that this node no longer leads, and the next leader runs the same check.
                _ = control.propose(Command::RaiseRules(all)).await;
            }
            Ok(_) => {}
            Err(why) if why != last_logged => {
                tracing::info!(
                    version,
                    known,
                    why,
                    "the rules stay as they are until every voter knows newer ones"
                );
                last_logged = why;
            }
            Err(_) => {}
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

/// Lets the log fill its files ahead, once no build that cannot repair such files may run here again. This never returns.
pub async fn fill_log_once_raised(control: Control, log: LogStore) {
    let mut published = control.published.clone();
    if published
        .wait_for(|now| now.cluster.head.rules >= OLDEST_LIVE_RULES)
        .await
        .is_ok()
    {
        log.fill_ahead();
    }
    drop(log);
    std::future::pending::<()>().await;
}

/// Warns if the cluster uses a newer version of the state machine's rules than `held`, the value of `--hold-rules`.
/// That flag is meant to keep a downgrade possible, but it cannot undo a switch that has already happened.
pub async fn warn_if_above(control: Control, held: u32) {
    let mut published = control.published.clone();
    let above = published
        .wait_for(|now| now.cluster.head.rules > held)
        .await
        .map(|now| now.cluster.head.rules);
    if let Ok(in_use) = above {
        tracing::warn!(
            held,
            in_use,
            "--hold-rules cannot take the cluster back, because it already uses newer rules: remove the flag, or set it \
             to the version in use"
        );
    }
}

/// Asks the Raft members for the newest version of the state machine's rules that they know, and returns the lowest
/// answer. `own` is this node's version. Learners count only if they answer.
///
/// This fails if a voter does not report its version. The error names the voter and the reason.
async fn known_to_all(raft: &Raft, peers: &Peers, own: u32) -> Result<u32, String> {
    let membership = raft
        .server_metrics()
        .borrow_watched()
        .membership_config
        .membership()
        .clone();
    // During a joint configuration, `voter_ids` returns the voters of both the old and the new set.
    let voters: BTreeSet<RaftId> = membership.voter_ids().collect();
    let others: BTreeMap<RaftId, Voter> = membership
        .nodes()
        .filter(|(id, _)| *id != raft.node_id())
        .map(|(id, voter)| (*id, voter.clone()))
        .collect();
    let mut asked = Vec::new();
    for (id, Voter { name, address }) in others.clone() {
        let Some(name) = name else {
            return Err(format!("the member with the Raft id {id} has no name"));
        };
        asked.push(async move {
            let answer = introduce(peers, &name, &address)
                .await
                .map_err(|error| error.to_string());
            (id, answer)
        });
    }
    let answers = join_all(asked).await.into_iter().collect();
    let (voters, learners) = others.into_iter().partition(|(id, _)| voters.contains(id));
    least(own, &voters, &learners, &answers)
}

/// The newest version of the state machine's rules that all Raft members know, which is the minimum of `own` and their
/// `answers`. `voters` and `learners` exclude this node. It fails if a voter's answer is missing.
fn least(
    own: u32,
    voters: &BTreeMap<RaftId, Voter>,
    learners: &BTreeMap<RaftId, Voter>,
    answers: &BTreeMap<RaftId, IntroductionResult>,
) -> Result<u32, String> {
    let mut least = own;
    for (id, voter) in voters {
        let known_as = voter.name.as_ref().map_or("without a name", |name| name.as_str());
        match answers.get(id) {
            Some(Ok(Introduction { raft_id, rules, .. })) if raft_id == id => least = least.min(*rules),
            Some(Ok(Introduction { raft_id, .. })) => {
                return Err(format!(
                    "voter {known_as} has the Raft id {raft_id}, the membership says {id}"
                ));
            }
            Some(Err(why)) => return Err(format!("voter {known_as} does not answer: {why}")),
            None => return Err(format!("voter {known_as} was not asked")),
        }
    }
    for id in learners.keys() {
        // Ignore the version of a learner that is silent or answers under another Raft id. It cannot become a voter in
        // that condition, so it need not hold up the upgrade.
        if let Some(Ok(Introduction { raft_id, rules, .. })) = answers.get(id)
            && raft_id == id
        {
            least = least.min(*rules);
        }
    }
    Ok(least)
}

#[cfg(test)]
mod tests {
    use pando_node_host::transport::fixture::Cluster;

    use super::super::fixture::TestVoter;
    use super::*;

    #[test]
    fn the_rules_are_raised_to_the_lowest_version_of_the_voters_unless_one_has_another_id() {
        let voter = |name: &str| Voter {
            name: name.parse().ok(),
            address: String::new(),
        };
        let voters = BTreeMap::from([(2, voter("n2")), (3, voter("n3"))]);
        let answer = |id, rules| {
            (
                id,
                Ok(Introduction {
                    name: "n".parse().unwrap(),
                    raft_id: id,
                    initialised: true,
                    rules,
                }),
            )
        };
        let learners = BTreeMap::from([(8, voter("n4"))]);
        let least =
            |answers: Vec<(RaftId, IntroductionResult)>| least(4, &voters, &learners, &answers.into_iter().collect());
        assert_eq!(least(vec![answer(2, 5), answer(3, 9)]), Ok(4));
        assert_eq!(least(vec![answer(2, 5), answer(3, 2)]), Ok(2));
        // The version of the learner (Raft id 8) lowers the result only if the learner answers under that id.
        assert_eq!(least(vec![answer(2, 5), answer(3, 9), answer(8, 3)]), Ok(3));
        assert_eq!(least(vec![answer(2, 5), answer(3, 9), (8, answer(7, 1).1)]), Ok(4));
        assert_eq!(least(vec![answer(2, 5), answer(3, 9), (8, Err("gone".into()))]), Ok(4));
        assert!(least(vec![answer(2, 5)]).unwrap_err().contains("n3 was not asked"));
        assert!(
            least(vec![answer(2, 5), (3, Err("gone".into()))])
                .unwrap_err()
                .contains("n3 does not answer: gone")
        );
        assert!(
            least(vec![answer(2, 5), (3, answer(7, 5).1)])
                .unwrap_err()
                .contains("has the Raft id 7")
        );
    }

    #[tokio::test]
    async fn the_leader_asks_every_voter_for_its_version_and_knows_none_while_one_is_silent() {
        let cluster = Cluster::new("grove");
        let [leader, _second, third] = TestVoter::led_by_first(&cluster).await;
        assert_eq!(
            known_to_all(&leader.raft, &leader.peers, 99).await,
            Ok(OLDEST_LIVE_RULES + 2)
        );
        third.raft.shutdown().await.unwrap();
        let known = known_to_all(&leader.raft, &leader.peers, 9).await;
        assert!(
            known.as_ref().is_err_and(|why| why.contains("n3 does not answer")),
            "{known:?}"
        );
    }
}
