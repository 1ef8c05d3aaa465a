//! Checks the message results, cancellations and dead-letter notices that release 0.9 stored in `/results-*`.

use std::net::TcpStream;

use pando_protocol::mail::Requester;
use pando_protocol::message::Query;
use pando_tests::cluster::{SOON, path};
use pando_tests::wait::wait_until;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::super::answers::{Answers, mailbox};
use super::super::archive::{shown, shown_rows};
use super::super::dev_cluster::{DevCluster, get};
use super::super::rows::{assert_holds, text_of};
use super::SETS;

/// Checks the status of each message in `results.json`.
pub async fn assert_kept(folder: &TempDir, cluster: &impl Answers) {
    for message in shown_rows(folder, "results.json") {
        let (name, id) = (text_of(&message, "mailbox"), text_of(&message["status"], "id"));
        let now = status(cluster, name, id).await;
        assert_holds(&format!("{id} of {name}"), &now, &message["status"]);
    }
}

pub fn assert_only_the_sender_sees_them(cluster: &DevCluster<'_>) {
    let tokens = shown(cluster.folder, "token-secrets.jsonl");
    for set in SETS {
        for (name, id, state) in [
            ("render", "text", "done"),
            ("render", "far", "scheduled"),
            ("plain", "forgotten", "done"),
        ] {
            for (holder, expected) in [("sender", state), ("stranger", "unknown")] {
                let holder = format!("producer-{holder}-{set}");
                let token = tokens.iter().find(|token| token["name"] == holder).unwrap();
                let header = format!("Authorization: Bearer {}\r\n", text_of(token, "token"));
                let target = format!("/v1/result/results-{set}/{name}?id={id}");
                let answer = get(TcpStream::connect(&cluster.http).unwrap(), &target, &header).unwrap();
                let body: Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
                assert_eq!(body["state"], expected, "{holder} reads {target}: {answer}");
            }
        }
    }
}

pub async fn assert_go_on(cluster: &DevCluster<'_>, set: &str) {
    let render = format!("/results-{set}/render");
    assert_eq!(
        cluster.pando(&format!("message result {render} text")).stdout,
        "rendered march"
    );
    cluster.pando(&format!("message cancel {render} far"));
    assert_eq!(status(&cluster.client, &render, "far").await["state"], "cancelled");

    // A cancelled message must not run again after the end of the worker that held it.
    let deaf = mailbox(&cluster.client, &format!("/results-{set}/deaf")).await;
    assert_holds("deaf", &deaf, &json!({ "purged": 1, "waiting": 0, "in_flight": 0 }));
    let sick = format!("/results-{set}/sick");
    let look = async || mailbox(&cluster.client, &sick).await["workers"][0].clone();
    let worker = wait_until("the worker", SOON, look, Value::is_object).await;
    assert_holds(&sick, &worker, &json!({ "sick": true, "streak": 2 }));

    assert_owed_notice_arrives(cluster, set).await;
    assert_new_version_ends_only_the_ordinary_delay(cluster, set).await;
}

async fn assert_owed_notice_arrives(cluster: &DevCluster<'_>, set: &str) {
    let notices = format!("/results-{set}/notices");
    cluster.pando(&format!("mailbox resume {notices}"));
    let look = async || mailbox(&cluster.client, &notices).await;
    let now = wait_until("all three notices", SOON, look, |row| row["done"] == 3).await;
    assert_eq!(now["enqueued"], 3);
}

async fn assert_new_version_ends_only_the_ordinary_delay(cluster: &DevCluster<'_>, set: &str) {
    let renewed = format!("/results-{set}/renewed");
    cluster.apply(
        &cluster
            .pando(&format!("spec results-{set}"))
            .stdout
            .replace("\"one\"", "\"two\""),
    );
    let look = async || mailbox(&cluster.client, &renewed).await;
    let now = wait_until("the retry", SOON, look, |row| row["done"] == 1).await;
    assert_holds(&renewed, &now, &json!({ "waiting": 1, "delayed": 1 }));
    assert_eq!(status(&cluster.client, &renewed, "later").await["state"], "waiting");
}

/// The status of a message, as `pando message status` shows it.
async fn status(cluster: &impl Answers, name: &str, id: &str) -> Value {
    let query = Query::MessageStatus {
        of: path(name),
        id: id.into(),
        by: Requester::Operator,
    };
    cluster.ask(query).await
}
