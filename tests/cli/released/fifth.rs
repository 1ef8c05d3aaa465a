//! This build opens the data folder of release 0.9 (0bbb8a21), and restores its backup.
//!
//! The data has the trees of release 0.8, and eight new ones in each set.

mod folders;
mod recovery;
mod results;
mod specs;

use pando_protocol::message::Query;
use pando_tests::cluster::SOON;
use pando_tests::wait::wait_until_blocking;
use serde_json::Value;

use super::answers::Answers;
use super::archive::unpacked;
use super::dev_cluster::{DevCluster, has_own_network};
use super::fourth::{self, agents, homes, watch};
use super::rows::text_of;
use super::third::{SETS, VOTERS, shown_id};

#[tokio::test]
async fn the_log_and_snapshot_of_each_voter_of_release_0_9_give_the_recorded_state() {
    let folder = unpacked("0bbb8a21");
    for node in VOTERS {
        let state = fourth::checked_voter(&folder, node).await;
        results::assert_kept(&folder, &state).await;
        recovery::assert_kept_by_voter(&folder, &state).await;
        folders::assert_records(&state);
    }
}

#[tokio::test]
async fn the_data_folder_of_release_0_9_gives_a_working_cluster() {
    if !has_own_network() {
        return;
    }
    let folder = unpacked("0bbb8a21");
    watch::remove_old_alerts(&folder);
    let cluster = DevCluster::open(&folder);
    assert_eq!(cluster.client.ask(Query::ClusterId).await, shown_id(&folder));
    watch::assert_old_problems(&cluster, &["node_down", "voter_repaired"]).await;
    assert_works(&cluster).await;
    agents::assert_lost_ones_are_avoided(&cluster).await;
    cluster.stop();
}

#[tokio::test]
async fn the_backup_of_release_0_9_gives_a_working_cluster() {
    if !has_own_network() {
        return;
    }
    let folder = unpacked("0bbb8a21");
    let cluster = DevCluster::restore(&folder);
    homes::restore_folders(&cluster).await;
    folders::restore(&cluster).await;
    assert_works(&cluster).await;
    // A backup holds neither the id of its cluster nor its nodes.
    assert_ne!(cluster.client.ask(Query::ClusterId).await, shown_id(&folder));
    assert_eq!(agents::node_names(&cluster).await, VOTERS);
    cluster.stop();
}

/// Compares the cluster with `said/`, and then lets each kind of stored work go on.
async fn assert_works(cluster: &DevCluster<'_>) {
    // This comes first, because the cluster forgets a done id after some minutes.
    results::assert_kept(cluster.folder, &cluster.client).await;
    results::assert_only_the_sender_sees_them(cluster);
    assert_old_health(cluster);
    watch::assert_old_problems(cluster, &["mailbox_full", "messages_failing", "file_conflict"]).await;
    recovery::assert_kept(cluster).await;
    folders::assert_left_ones_are_listed(cluster).await;
    fourth::assert_works(cluster).await;
    for set in SETS {
        results::assert_go_on(cluster, set).await;
        recovery::assert_goes_on(cluster, set).await;
        folders::assert_go_on(cluster, set).await;
        specs::assert_go_on(cluster, set).await;
    }
}

fn assert_old_health(cluster: &DevCluster<'_>) {
    let health = |row: &Value| format!("{} {}", text_of(row, "path"), text_of(row, "health"));
    let expected: Vec<_> = cluster.expected_tree().iter().map(health).collect();
    let missing = || {
        let tree = cluster.pando("tree --output json").json();
        let now: Vec<_> = tree.as_array().unwrap().iter().map(health).collect();
        expected.iter().filter(|row| !now.contains(row)).collect::<Vec<_>>()
    };
    wait_until_blocking("these members to have their old health", SOON, missing, Vec::is_empty);
}
