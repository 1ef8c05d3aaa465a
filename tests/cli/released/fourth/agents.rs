//! The agents `retired-*` and `lost-*` return with their old certificates.

use std::fs;
use std::os::unix::fs::symlink;

use pando_protocol::message::Query;
use pando_tests::cluster::{NodeProcess, SOON, Timers, free_address};
use pando_tests::wait::{wait_until, wait_until_blocking};
use serde_json::Value;

use super::super::answers::Answers;
use super::super::grove::Grove;
use super::super::rows::text_of;
use super::SETS;

pub async fn assert_retired_ones_are_refused(grove: &Grove<'_>) {
    for agent in SETS.map(|set| start(grove, &format!("retired-{set}"))) {
        wait_until_blocking(
            "the refusal",
            SOON,
            || agent.log_tail(100),
            |log| log.contains("revoked"),
        );
        assert!(!node_names(grove).await.contains(&agent.name().to_string()));
    }
}

pub async fn assert_lost_ones_are_avoided(grove: &Grove<'_>) {
    for mut agent in SETS.map(|set| start(grove, &format!("lost-{set}"))) {
        let avoided = async || grove.client.ask(Query::AvoidedNodes).await;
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

pub async fn node_names(grove: &Grove<'_>) -> Vec<String> {
    let nodes = grove.client.ask(Query::Nodes).await;
    nodes
        .as_array()
        .unwrap()
        .iter()
        .map(|node| text_of(node, "name").to_owned())
        .collect()
}

fn start(grove: &Grove<'_>, name: &str) -> NodeProcess {
    let home = grove.folder.path().join(name);
    fs::create_dir(&home).unwrap();
    symlink(
        grove.folder.path().join("said/identities").join(name),
        home.join("identity"),
    )
    .unwrap();
    let mut agent = NodeProcess::new(
        name.parse().unwrap(),
        home,
        free_address("127.0.0.1"),
        &grove.voters(),
        Timers::PATIENT.flags(),
    );
    agent.start();
    agent
}
