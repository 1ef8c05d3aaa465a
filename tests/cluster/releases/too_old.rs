//! Tests what happens beside real nodes of 0.9, with which this build does not run.

use pando_supervision::RULES;
use pando_tests::cluster::{Cluster, Options, SOON, said, sleepers};
use pando_tests::programs;
use pando_tests::wait::{wait_until, wait_until_blocking};

use crate::versions::upgrade;

async fn cluster_of_0_9(agents: usize) -> Cluster {
    Cluster::with(Options {
        program: Some(programs::of_release("0.9").join("pando-node")),
        own_flags: |node| vec!["--label".into(), format!("name={node}")],
        agents,
        ..Options::shipped_timers()
    })
    .await
}

fn start_with(cluster: &mut Cluster, node: &str, programs: std::path::PathBuf) {
    cluster.node(node).set_program(programs.join("pando-node"));
    cluster.node(node).start();
}

fn stop(cluster: &mut Cluster, node: &str) {
    cluster.node(node).terminate();
    cluster.node(node).wait_for_end();
}

fn wait_for_log(cluster: &mut Cluster, node: &str, words: &str) {
    let log = cluster.node(node).log();
    let read = || std::fs::read_to_string(&log).unwrap();
    wait_until_blocking(words, SOON, read, |log| log.contains(words));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn one_new_voter_among_two_of_0_9_raises_nothing_and_says_why() {
    let mut cluster = cluster_of_0_9(0).await;
    let spec = sleepers("name = 't'", &["w"]) + "place.require = ['name=n2']\non_disconnect = 'keep'\n";
    super::apply_with_0_9(&cluster, &spec);
    let pid = cluster.row("/t/w").await.pid;
    let (code, text) = said(&cluster.cli(&["node", "upgrade", "n1"]));
    assert!(code == Some(4) && text.contains("before 0.10: n1, n2, n3"), "{text}");

    stop(&mut cluster, "n1");
    start_with(&mut cluster, "n1", programs::folder());
    wait_for_log(&mut cluster, "n1", "the leader runs a release before 0.10");
    // Without a leader, the new voter asks for votes too.
    cluster.make_leader("n3").await;
    cluster.node("n3").kill();
    wait_until(
        "n2 to lead",
        SOON,
        async || cluster.leader().await,
        |leader| leader == "n2",
    )
    .await;
    assert_eq!(cluster.status().await.rules, Some(9));
    assert_eq!(cluster.row("/t/w").await.pid, pid);
    assert!(cluster.node("n1").is_running() && cluster.node("n2").is_running());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn an_agent_of_0_9_gets_no_session_and_is_told_what_to_do() {
    let mut cluster = cluster_of_0_9(1).await;
    for voter in ["n1", "n2", "n3"] {
        stop(&mut cluster, voter);
    }
    for voter in ["n1", "n2", "n3"] {
        start_with(&mut cluster, voter, programs::folder());
    }
    wait_for_log(&mut cluster, "n4", "install the cluster's release");
    let rules = async || cluster.status().await.rules;
    wait_until("the new rules", SOON, rules, |rules| *rules == Some(RULES)).await;
    let refusal = || said(&cluster.cli(&["node", "upgrade", "n1"])).1;
    wait_until_blocking("the refusal", SOON, refusal, |text| text.contains("before 0.10: n4"));

    upgrade(&mut cluster, "n4").await;
}
