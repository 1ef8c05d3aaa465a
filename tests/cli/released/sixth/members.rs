//! Waits for the members, mailboxes and jobs of a running cluster, and looks at its processes.

use std::fs;

use pando_protocol::message::Query;
use pando_tests::cluster::{SOON, path};
use pando_tests::wait::wait_until;
use serde_json::Value;

use super::super::answers::{Answers, mailbox};
use super::super::dev_cluster::DevCluster;
use super::super::rows::text_of;
use super::super::third::working::row;

/// Waits until a member has this state, and returns its row.
pub async fn wait_for_state(cluster: &DevCluster<'_>, member: &str, state: &str) -> Value {
    let look = async || row(cluster, member).await;
    wait_until(&format!("{member} to be {state}"), SOON, look, |now| {
        now["state"] == state
    })
    .await
}

/// Waits until a child runs as another incarnation than in its row `before`.
pub async fn wait_for_next_run(cluster: &DevCluster<'_>, before: &Value) -> Value {
    let child = text_of(before, "path");
    let is_next = |now: &Value| now["state"] == "running" && now["incarnation"] != before["incarnation"];
    let look = async || row(cluster, child).await;
    wait_until(&format!("the next run of {child}"), SOON, look, is_next).await
}

/// Waits until a child runs with this value of `VERSION`.
pub async fn wait_for_version(cluster: &DevCluster<'_>, child: &str, version: &str) {
    let look = async || {
        let now = row(cluster, child).await;
        (variable(&now, "VERSION"), now)
    };
    let has_version =
        |(found, now): &(Option<String>, Value)| now["state"] == "running" && found.as_deref() == Some(version);
    wait_until(&format!("version {version} of {child}"), SOON, look, has_version).await;
}

/// Waits until the row of a mailbox has these fields, and returns it.
pub async fn wait_for_mailbox(cluster: &DevCluster<'_>, name: &str, fields: Value) -> Value {
    let look = async || mailbox(&cluster.client, name).await;
    wait_until(&format!("{fields} in {name}"), SOON, look, |now| has(now, &fields)).await
}

/// Waits until the row of a job has these fields, and returns it.
pub async fn wait_for_job(cluster: &DevCluster<'_>, job: &str, fields: Value) -> Value {
    let look = async || cluster.client.ask(Query::Jobs(Some(path(job)))).await[0].clone();
    wait_until(&format!("{fields} of {job}"), SOON, look, |now| has(now, &fields)).await
}

/// How the charged attempts of a dead letter have ended.
pub async fn charged_attempts(cluster: &DevCluster<'_>, name: &str, id: &str) -> Vec<String> {
    let query = Query::DeadLetter {
        of: path(name),
        id: id.into(),
    };
    let letters = cluster.client.ask(query).await;
    let attempts = letters[0]["attempts"].as_array().unwrap().iter();
    let charged = attempts.filter(|attempt| attempt["charged"] == true);
    charged.map(|attempt| text_of(attempt, "how").to_owned()).collect()
}

/// The value of a variable in the process of a row, if that process exists and has it.
pub fn variable(row: &Value, name: &str) -> Option<String> {
    let environment = fs::read_to_string(format!("/proc/{}/environ", row["pid"])).ok()?;
    let mut pairs = environment.split('\0').filter_map(|pair| pair.split_once('='));
    pairs.find(|pair| pair.0 == name).map(|pair| pair.1.to_owned())
}

fn has(row: &Value, fields: &Value) -> bool {
    fields
        .as_object()
        .unwrap()
        .iter()
        .all(|(key, value)| row[key] == *value)
}
