//! Tests the quarantine of a real child that kills each node on which it runs.

use std::fs;

use pando_protocol::view::Verdict;
use pando_tests::cluster::{Cluster, Options, SOON, sleepers, state_of};
use pando_tests::wait::wait_until;

#[tokio::test]
#[ignore = "waits out two trials; part of .ci/long"]
async fn a_child_that_kills_its_nodes_is_quarantined_and_its_siblings_run_on() {
    let mut cluster = Cluster::with(Options {
        http: true,
        ..Options::shipped_timers()
    })
    .await;
    let folder = cluster.folder().to_owned();
    let killer = format!(
        "[[children]]\nid = 'killer'\ncwd = {folder:?}\n\
         command = ['sh', '-c', 'until kill -9 $(cat $PANDO_NODE.pid); do sleep 0.1; done; exec sleep 1000']"
    );
    cluster
        .apply(&(sleepers("name = 't'", &["a", "b", "c", "d"]) + &killer))
        .await;
    let revive = async || {
        for node in cluster.nodes() {
            if state_of(node.pid()) == Some('Z') {
                node.wait_for_end();
                node.start();
            }
            fs::write(folder.join(format!("{}.pid", node.name())), node.pid().to_string()).unwrap();
        }
        let metrics = cluster
            .get("n1", "/metrics")
            .await
            .map(|answer| answer.body)
            .unwrap_or_default();
        metrics.contains(r#"pando_child_node_losses{path="/t/killer",verdict="quarantined",nodes="n"#)
    };
    wait_until("the alert", SOON * 4, revive, |is_raised| *is_raised).await;
    wait_until(
        "the siblings",
        SOON,
        async || cluster.row("/t").await.alive,
        |alive| *alive == 4,
    )
    .await;
    assert_eq!(cluster.row("/t/killer").await.verdict, Verdict::Quarantined);
    assert_eq!(cluster.row("/t").await.verdict, Verdict::Short);
    let now = cluster.explain("/t/killer").await.now;
    assert_eq!(now.matches("in a trial").count(), 2, "{now}");
}
