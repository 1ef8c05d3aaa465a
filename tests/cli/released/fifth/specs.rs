//! Checks that the specs that release 0.9 stored still work: a revert to the last good spec, and a container image.

use std::fs;

use pando_protocol::message::Query;
use pando_protocol::package::own_architecture;
use pando_tests::cluster::{SOON, path};
use pando_tests::needs;
use pando_tests::wait::wait_until;

use super::super::answers::Answers;
use super::super::dev_cluster::DevCluster;
use super::super::third::working::row;

pub async fn assert_go_on(cluster: &DevCluster<'_>, set: &str) {
    assert_revert_restores_the_first_spec(cluster, set).await;
    if can_run_the_image() {
        // The registry is gone, so the image must come from the stored data.
        cluster.pando(&format!("start /keys-{set}/boxed"));
        wait_until_running(cluster, &format!("/keys-{set}/boxed")).await;
    }
}

/// The second spec has lost its mark as a good one, and the third has never been ready.
async fn assert_revert_restores_the_first_spec(cluster: &DevCluster<'_>, set: &str) {
    let spec = |number| Query::Spec {
        tree: path(&format!("/good-{set}")).tree(),
        number,
        with_secrets: true,
    };
    let first = cluster.client.ask(spec(Some(1))).await;
    assert_ne!(cluster.client.ask(spec(Some(2))).await, first);
    cluster.pando(&format!("revert good-{set}"));
    assert_eq!(cluster.client.ask(spec(None)).await, first);
    wait_until_running(cluster, &format!("/good-{set}/app")).await;
}

/// The image is for amd64, and only the real root can run it. Any other user is root only in the namespace of the test.
fn can_run_the_image() -> bool {
    let users = fs::read_to_string("/proc/self/uid_map").unwrap();
    let is_real_root = users.split_whitespace().eq(["0", "0", "4294967295"]);
    is_real_root && own_architecture() == "amd64" && needs::programs(&["runc"])
}

async fn wait_until_running(cluster: &DevCluster<'_>, child: &str) {
    wait_until(
        child,
        SOON,
        async || row(cluster, child).await,
        |row| row["state"] == "running",
    )
    .await;
}
