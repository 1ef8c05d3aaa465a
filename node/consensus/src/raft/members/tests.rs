//! Tests of uncommitted and unfinished changes to the Raft membership.

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use pando_node_host::transport::fixture::{Cluster, LIMIT};
use tokio::time::{sleep, timeout};

use super::super::fixture::TestVoter;
use super::super::types::{Entry, LeaderId, Membership, Vote};
use super::*;

/// Starts the membership task of a voter. It ends when the returned sender is dropped.
fn start_task(voter: &TestVoter, configured: Configured) -> mpsc::Sender<ChangeRequest> {
    let (sender, changes) = mpsc::channel(1);
    let raft = voter.raft.clone();
    let peers = voter.peers.clone();
    let published = voter.published.clone();
    let write_gate = WriteGate::default();
    tokio::spawn(
        MembershipTask {
            raft,
            peers,
            configured,
            session_is_over: LIMIT,
            published,
            changes,
            write_gate,
        }
        .run(),
    );
    sender
}

#[tokio::test]
async fn a_node_whose_addition_was_never_committed_still_counts_as_empty() {
    let cluster = Cluster::new("grove");
    let old = TestVoter::start(&cluster, 1).await;
    let new = TestVoter::start(&cluster, 2).await;
    let leader_id = LeaderId { term: 1, node_id: 1 };
    let vote = Vote {
        leader_id,
        committed: true,
    };
    let log_id = LogId { leader_id, index: 0 };
    let addition = Membership::new(vec![[1].into()], BTreeMap::from([old.member(), new.member()])).unwrap();
    let entries = vec![Entry {
        log_id,
        payload: EntryPayload::Membership(addition),
    }];
    let has_data = async || {
        introduce_new_member(&old.peers, &new.name, &new.address)
            .await
            .unwrap()
            .initialised
    };

    let append = AppendEntriesRequest {
        vote,
        prev_log_id: None,
        entries,
        leader_commit: None,
    };
    new.raft.append_entries(append).await.unwrap().unwrap();
    assert!(new.raft.is_initialized().await.unwrap());
    assert!(!has_data().await);

    let commit = AppendEntriesRequest {
        vote,
        prev_log_id: Some(log_id),
        entries: vec![],
        leader_commit: Some(log_id),
    };
    new.raft.append_entries(commit).await.unwrap().unwrap();
    new.raft
        .wait(Some(LIMIT))
        .applied_index(Some(0), "the addition")
        .await
        .unwrap();
    assert!(has_data().await);
}

#[tokio::test]
async fn a_change_that_was_left_half_done_is_finished() {
    let cluster = Cluster::new("grove");
    let [leader, other] = TestVoter::led_by_first(&cluster).await;
    let nodes = BTreeMap::from([leader.member(), other.member()]);
    let joint = Membership::new(vec![[1, 2].into(), [1].into()], nodes).unwrap();
    // Retry the write. On a busy machine the answers to heartbeats may be late, and the leader refuses writes
    // meanwhile.
    let written = async {
        while leader
            .raft
            .append_membership(joint.clone(), EntryPayload::Blank, [])
            .await
            .is_err()
        {
            sleep(PAUSE).await;
        }
    };
    timeout(LIMIT, written).await.expect("the joint membership");
    let _task = start_task(&leader, Configured::new());
    let is_finished = |now: &openraft::RaftMetrics<Types>| {
        *now.committed_membership_config.membership().get_joint_config() == [BTreeSet::from([1])]
    };
    leader
        .raft
        .wait(Some(LIMIT))
        .metrics(is_finished, "one set of voters")
        .await
        .unwrap();
}

#[tokio::test]
async fn a_configured_voter_that_is_no_member_is_told_that_the_cluster_exists() {
    let cluster = Cluster::new("grove");
    let [leader] = TestVoter::led_by_first(&cluster).await;
    let removed = TestVoter::start(&cluster, 2).await;
    assert!(!removed.service.evidence.cluster_exists());
    let _task = start_task(&leader, [(removed.name.clone(), removed.address.clone())].into());
    let announced = async {
        while !removed.service.evidence.cluster_exists() {
            sleep(PAUSE).await;
        }
    };
    timeout(LIMIT, announced)
        .await
        .expect("it could begin a second cluster");
}
