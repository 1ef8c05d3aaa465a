//! Checks that the problems in the data of release 0.8 are still reported, also by the `pando alert` in `/watch-*`.
//!
//! That child appends them to the file `calls`.

use std::fs;

use pando_protocol::message::Query;
use pando_tests::cluster::SOON;
use pando_tests::wait::wait_until;
use serde_json::Value;
use tempfile::TempDir;

use super::super::answers::Answers;
use super::super::archive::shown;
use super::super::dev_cluster::DevCluster;
use super::super::rows::text_of;
use super::super::third::working::row;
use super::{SETS, VOTERS};

/// These kinds of problems follow from the stored state. Others begin or end as time passes.
pub const LASTING: [&str; 6] = [
    "update_halted",
    "failed",
    "data_missing",
    "job_failed",
    "quarantined",
    "dead_letters",
];

/// Removes the calls that the release has made, so that they cannot pass for new ones.
pub fn remove_old_alerts(folder: &TempDir) {
    for set in SETS {
        for node in VOTERS {
            let calls = folder
                .path()
                .join(format!("data/{node}/data/work/watch-{set}/alert/calls"));
            if calls.exists() {
                fs::remove_file(calls).unwrap();
            }
        }
    }
}

/// Waits for the problems of these kinds that the release showed.
pub async fn assert_old_problems(cluster: &DevCluster<'_>, kinds: &[&str]) {
    let expected = of_kinds(&shown(cluster.folder, "status.json")[0]["problems"], kinds);
    let present = async || of_kinds(&cluster.client.ask(Query::Problems(None)).await, kinds);
    let has_all = |now: &Vec<String>| expected.iter().all(|problem| now.contains(problem));
    wait_until(&format!("the problems {expected:#?}"), SOON, present, has_all).await;
}

pub async fn assert_goes_on(cluster: &DevCluster<'_>, set: &str) {
    wait_for_text(
        cluster,
        &format!("/watch-{set}/alert"),
        "cwd/calls",
        &format!("/homes-{set}/orphan"),
    )
    .await;
    let command = if set == "early" { "sleep 18551d" } else { "sleep 18552d" };
    let first = wait_for_text(cluster, &format!("/watch-{set}/ports/0"), "cmdline", command).await;
    let second = wait_for_text(cluster, &format!("/watch-{set}/ports/1"), "cmdline", command).await;
    assert_ne!(first["node"], second["node"]);
}

fn of_kinds(problems: &Value, kinds: &[&str]) -> Vec<String> {
    let rows = problems.as_array().unwrap().iter();
    rows.filter(|row| kinds.contains(&text_of(row, "kind")))
        .map(|row| {
            let rest = ["kind", "subject", "severity"].map(|key| text_of(row, key));
            format!("{} {}", lasting_id(row), rest.join(" "))
        })
        .collect()
}

/// A worker's problem keeps the id of its pool if the node has seen another worker in trouble at the same time. That
/// depends on when the node has looked, for example while the other workers still waited for their nodes to start.
fn lasting_id(problem: &Value) -> String {
    match text_of(problem, "id") {
        id if id.starts_with("workers:") => format!("member:{}", text_of(problem, "subject")),
        id => id.to_owned(),
    }
}

/// Waits until a file of the child's process in `/proc` contains this text. Returns the row of the child.
async fn wait_for_text(cluster: &DevCluster<'_>, child: &str, file: &str, text: &str) -> Value {
    let look = async || {
        let row = row(cluster, child).await;
        let content = fs::read_to_string(format!("/proc/{}/{file}", row["pid"])).unwrap_or_default();
        (row, content.replace('\0', " "))
    };
    wait_until(&format!("{text:?} in {file} of {child}"), SOON, look, |(_, content)| {
        content.contains(text)
    })
    .await
    .0
}
