//! Tests that the rules are raised once all voters know them, and that `pando cluster status` shows the versions.

use pando_protocol::added::OLDEST_LIVE_RULES as OLD;
use pando_supervision::RULES;
use pando_tests::cluster::{Cluster, Options, SOON};
use pando_tests::programs;
use pando_tests::wait::wait_until;

#[tokio::test(flavor = "multi_thread")]
async fn the_rules_wait_for_the_last_voter_but_not_for_an_agent() {
    let mut cluster = Cluster::with(Options {
        program: Some(env!("CARGO_BIN_EXE_older-node").into()),
        agents: 1,
        ..Options::default()
    })
    .await;
    upgrade(&mut cluster, "n1").await;
    upgrade(&mut cluster, "n2").await;
    wait_for_versions(&cluster, OLD, [RULES, RULES, OLD, OLD]).await;
    upgrade(&mut cluster, "n3").await;
    wait_for_versions(&cluster, RULES, [RULES, RULES, RULES, OLD]).await;
    upgrade(&mut cluster, "n4").await;
    wait_for_versions(&cluster, RULES, [RULES; 4]).await;
}

/// Replaces the program of a node with this build.
pub async fn upgrade(cluster: &mut Cluster, node: &str) {
    cluster.node(node).terminate();
    cluster.node(node).wait_for_end();
    cluster.node(node).set_program(programs::folder().join("pando-node"));
    cluster.node(node).start();
    cluster.all_up().await;
    cluster.caught_up().await;
}

async fn wait_for_versions(cluster: &Cluster, used: u32, known: [u32; 4]) {
    let look = async || {
        let words = [
            "cluster",
            "status",
            "--output",
            "json",
            "--endpoints",
            cluster.address("n1"),
        ];
        serde_json::from_slice(&cluster.cli(&words).stdout).unwrap_or_default()
    };
    let are_shown = |status: &serde_json::Value| {
        status["rules"] == used && (0..4).all(|at| status["builds"][at]["build"]["rules"] == known[at])
    };
    wait_until("the versions", SOON, look, are_shown).await;
}
