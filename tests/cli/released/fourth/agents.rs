//! Checks that an agent that release 0.8 revoked is still refused, and that one that it lost is still avoided.

use std::fs;
use std::os::unix::fs::symlink;

use pando_protocol::message::Query;
use pando_tests::cluster::{NodeProcess, SOON, Timers, free_address};
use pando_tests::wait::{wait_until, wait_until_blocking};
use serde_json::Value;

use super::super::answers::Answers;
use super::super::dev_cluster::DevCluster;
use super::super::rows::text_of;
use super::SETS;

pub async fn assert_retired_ones_are_refused(cluster: &DevCluster<'_>) {
    for agent in SETS.map(|set| start(cluster, &format!("retired-{set}"))) {
        wait_until_blocking(
            "the refusal",
            SOON,
            || agent.log_tail(100),
            |log| log.contains("revoked"),
        );
        assert!(!node_names(cluster).await.contains(&agent.name().to_string()));
    }
}

pub async fn assert_lost_ones_are_avoided(cluster: &DevCluster<'_>) {
    for mut agent in SETS.map(|set| start(cluster, &format!("lost-{set}"))) {
        let avoided = async || cluster.client.ask(Query::AvoidedNodes).await;
        let has_agent = |rows: &Value| {
            rows.as_array()
                .unwrap()
                .iter()
                .any(|row| row["node"] == agent.name().as_str())
        };
        wait_until("the agent to be avoided", SOON, avoided, has_agent).await;
        agent.terminate();
        agent.wait_for_end();
    }
}

pub async fn node_names(cluster: &DevCluster<'_>) -> Vec<String> {
    let nodes = cluster.client.ask(Query::Nodes).await;
    nodes
        .as_array()
        .unwrap()
        .iter()
        .map(|node| text_of(node, "name").to_owned())
        .collect()
}

fn start(cluster: &DevCluster<'_>, name: &str) -> NodeProcess {
    let home = cluster.folder.path().join(name);
    fs::create_dir(&home).unwrap();
    symlink(
        cluster.folder.path().join("said/identities").join(name),
        home.join("identity"),
    )
    .unwrap();
    let mut agent = NodeProcess::new(
        name.parse().unwrap(),
        home,
        free_address("127.0.0.1"),
        &cluster.voters(),
        Timers::PATIENT.flags(),
    );
    agent.start();
    agent
}
