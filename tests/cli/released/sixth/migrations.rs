//! Checks the migrations that release 0.10 stored: one in `/migrate-*` that is retried, and one in `/killed-*` that is not.

use serde_json::json;

use super::super::dev_cluster::DevCluster;
use super::super::third::working::row;
use super::members::{wait_for_job, wait_for_state, wait_for_version};

pub async fn assert_go_on_without_database(cluster: &DevCluster<'_>, set: &str) {
    let migrate = format!("/migrate-{set}/migrate");
    cluster.pando(&format!("job run {migrate}"));
    wait_for_job(cluster, &migrate, json!({ "failed": 4, "active": true })).await;
    wait_for_state(cluster, &migrate, "backing_off").await;

    let down = format!("/migrate-{set}/down");
    cluster.pando(&format!("restart {down}"));
    wait_for_version(cluster, &down, "one").await;
    assert_eq!(row(cluster, &format!("/migrate-{set}/web")).await["state"], "waiting");
}

pub async fn assert_go_on_with_database(cluster: &DevCluster<'_>, set: &str) {
    let migrate = format!("/migrate-{set}/migrate");
    cluster.pando(&format!("job run {migrate}"));
    wait_for_job(cluster, &migrate, json!({ "succeeded": 1, "active": false })).await;
    wait_for_state(cluster, &format!("/migrate-{set}/web"), "running").await;
    wait_for_version(cluster, &format!("/migrate-{set}/down"), "two").await;

    let killed = format!("/killed-{set}/migrate");
    assert_eq!(row(cluster, &killed).await["state"], "failed");
    wait_for_job(cluster, &killed, json!({ "failed": 1, "active": false })).await;
    cluster.pando(&format!("job run {killed}"));
    wait_for_state(cluster, &killed, "running").await;
}
