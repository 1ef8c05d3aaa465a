//! This build opens the data folder of release 0.7 (941eb369), and restores its backup.

pub mod content;
pub mod working;

use std::fs;

use pando_protocol::message::Query;
use pando_supervision::Cluster;
use serde_json::Value;
use tempfile::TempDir;

use super::answers::Answers;
use super::archive::{shown, shown_rows, unpacked};
use super::dev_cluster::{DevCluster, has_own_network};
use super::rows::{assert_holds, without};
use super::{spec_texts, stored};

/// The trees of the first set are in the snapshots, and those of the second set are only in the log.
pub const SETS: [&str; 2] = ["early", "late"];
pub const VOTERS: [&str; 3] = ["n1", "n2", "n3"];

#[tokio::test]
async fn the_log_and_snapshot_of_each_voter_of_release_0_7_give_the_recorded_state() {
    let folder = unpacked("941eb369");
    let state = checked_state(&folder).await;
    spec_texts::assert_kept(&folder, &state).await;
}

#[tokio::test]
async fn the_data_folder_of_release_0_7_gives_a_working_cluster() {
    if !has_own_network() {
        return;
    }
    let folder = unpacked("941eb369");
    let cluster = DevCluster::open(&folder);
    assert_eq!(
        cluster.pando("cluster status --output json").json()["id"],
        shown_id(&folder)
    );
    for set in SETS {
        assert!(
            cluster
                .pando(&format!("logs /jobs-{set}/migrate"))
                .stdout
                .contains("migrated")
        );
    }
    working::assert_works(&cluster).await;
    cluster.stop();
    for node in VOTERS {
        let id = fs::read_to_string(folder.path().join(format!("data/{node}/data/cluster.id"))).unwrap();
        assert_eq!(id.trim(), shown_id(&folder));
    }
}

#[tokio::test]
async fn the_backup_of_release_0_7_gives_a_working_cluster() {
    if !has_own_network() {
        return;
    }
    let folder = unpacked("941eb369");
    let cluster = DevCluster::restore(&folder);
    working::assert_works(&cluster).await;
    // A backup does not hold the id of its cluster.
    let id = cluster.client.ask(Query::ClusterId).await;
    assert!(id.is_string() && id != shown_id(&folder), "{id}");
    cluster.stop();
}

/// Checks the stopped voters of this release or a later one. Returns their state at the time of `said/`.
pub async fn checked_state(folder: &TempDir) -> Cluster {
    let state = stored::checked_state(folder).await;
    content::assert_kept(folder, &state).await;
    assert_eq!(state.ask(Query::ClusterId).await, shown_id(folder));
    let tree = state.ask(Query::Tree(None)).await;
    assert_eq!(
        content::changed_verdicts(&shown_rows(folder, "tree.json"), &tree),
        [""; 0]
    );
    // No time passes for a stopped voter, so it also has its old workers and the old times of its schedules.
    let mailboxes = without(
        &shown(folder, "mailbox.json")[0],
        &["enqueued_per_minute", "done_per_minute", "bytes"],
    );
    assert_holds("mailboxes", &state.ask(Query::Mailboxes(None)).await, &mailboxes);
    let jobs = state.ask(Query::Jobs(None)).await;
    for (now, then) in jobs
        .as_array()
        .unwrap()
        .iter()
        .zip(shown(folder, "jobs.json")[0].as_array().unwrap())
    {
        // The next time of a paused job moves on each second.
        if then["paused"] == false {
            assert_holds("job", now, then);
        }
    }
    state
}

pub fn shown_id(folder: &TempDir) -> Value {
    shown(folder, "cluster.json")[0]["id"].clone()
}
