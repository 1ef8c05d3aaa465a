//! Tests that new features wait until the nodes know them, and the refusal names the nodes that are too old.

use std::path::PathBuf;

use pando_supervision::RULES;
use pando_tests::cluster::{Cluster, Options, SOON, said, sleepers};
use pando_tests::programs;
use pando_tests::wait::wait_until;

#[tokio::test(flavor = "multi_thread")]
async fn a_new_spec_key_needs_upgraded_voters_and_its_child_runs_only_on_upgraded_nodes() {
    a_new_key_waits_for_upgrades_from(env!("CARGO_BIN_EXE_older-node").into(), 1).await;
}

/// Upgrades three voters and then one agent from a program that knows this version of the rules.
pub async fn a_new_key_waits_for_upgrades_from(older: PathBuf, version: u32) {
    let own_flags = |node: &str| vec!["--label".into(), format!("name={node}")];
    let mut cluster = Cluster::with(Options {
        program: Some(older),
        agents: 1,
        own_flags,
        ..Options::default()
    })
    .await;
    let (key, rest) = if version < 4 {
        ("redirect_stderr", "true")
    } else {
        ("ready.timeout", "'9s'\nready.exec = ['true']")
    };
    let spec = |place: &str| sleepers("name = 't'", &["w"]) + &format!("{key} = {rest}\nplace.{place} = ['name=n4']\n");
    let refusal = |cluster: &Cluster, place| {
        std::fs::write(cluster.folder().join("t.toml"), spec(place)).unwrap();
        let (code, text) = said(&cluster.cli(&["apply", "t.toml"]));
        assert!(code == Some(4) && text.contains(key), "{code:?}: {text}");
        text
    };

    upgrade(&mut cluster, "n1").await;
    wait_for_versions(&cluster, version, [RULES, version, version, version]).await;
    assert!(refusal(&cluster, "prefer").contains("start a newer pando on n2, n3"));

    upgrade(&mut cluster, "n2").await;
    upgrade(&mut cluster, "n3").await;
    wait_for_versions(&cluster, RULES, [RULES, RULES, RULES, version]).await;
    assert!(refusal(&cluster, "require").contains("is too old: upgrade n4"));
    cluster.bring_up(&spec("prefer")).await;
    let before = cluster.row("/t/w").await;
    assert_ne!(cluster.home("/t/w").await, "n4");

    upgrade(&mut cluster, "n4").await;
    wait_for_versions(&cluster, RULES, [RULES; 4]).await;
    cluster.apply(&spec("require")).await;
    assert_eq!(cluster.runs_anew("/t/w", &before).await.node.unwrap().as_str(), "n4");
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
