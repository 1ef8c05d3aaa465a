//! Checks that the failed messages that release 0.8 stored in `/retries-*` keep their attempts and are retried.

use pando_protocol::message::Query;
use pando_tests::cluster::{SOON, path};
use pando_tests::wait::wait_until;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::super::super::dev::run;
use super::super::answers::{Answers, mailbox};
use super::super::dev_cluster::DevCluster;
use super::super::rows::{assert_holds, text_of};
use super::super::stored;
use super::SETS;

/// Checks the messages with their attempts, and the sick workers.
pub async fn assert_kept(folder: &TempDir, cluster: &impl Answers) {
    stored::assert_messages(folder, cluster, "retries.json").await;
    for set in SETS {
        let look = async || mailbox(cluster, &format!("/retries-{set}/sick")).await["workers"][0].clone();
        let worker = wait_until("the worker", SOON, look, Value::is_object).await;
        assert_holds("worker", &worker, &json!({ "sick": true, "streak": 2 }));
    }
}

pub async fn assert_go_on(cluster: &DevCluster<'_>, set: &str) {
    let orders = format!("/retries-{set}/orders");
    cluster.pando(&format!("mailbox resume {orders}"));
    assert_eq!(ask(cluster, &orders, "bob", 1), "901");
    assert_holds(
        &orders,
        &mailbox(&cluster.client, &orders).await,
        &json!({ "waiting": 3, "delayed": 2 }),
    );

    // The state 5 gets the message behind `flaky` first, which adds 2.
    cluster.pando(&format!("mailbox retry {orders} --key alice"));
    assert_eq!(ask(cluster, &orders, "alice", 0), "7");
    assert_third_crash_makes_a_dead_letter(cluster, &orders).await;
}

pub async fn assert_done_id_belongs_to_its_key(cluster: &DevCluster<'_>, set: &str) {
    let orders = &format!("/retries-{set}/orders");
    cluster.pando(&format!("send {orders} --id paid --key alice 5"));
    let refused = run(cluster.folder.path(), &format!("send {orders} --id paid --key bob 5")).with_code(4);
    assert!(refused.stderr.contains("key"), "{refused:#?}");
    assert_eq!(mailbox(&cluster.client, orders).await["enqueued"], 5);
}

async fn assert_third_crash_makes_a_dead_letter(cluster: &DevCluster<'_>, orders: &str) {
    cluster.pando(&format!("mailbox retry {orders}"));
    wait_until(
        "a dead letter",
        SOON,
        async || mailbox(&cluster.client, orders).await,
        |row| row["dead"] == 1,
    )
    .await;
    let letters = cluster
        .client
        .ask(Query::DeadLetter {
            of: path(orders),
            id: "crashy".into(),
        })
        .await;
    let attempts = letters[0]["attempts"].as_array().unwrap().iter();
    let charged: Vec<_> = attempts
        .filter(|row| row["charged"] == true)
        .map(|row| text_of(row, "how"))
        .collect();
    assert_eq!(charged, ["crashed", "crashed", "failed", "crashed"]);
}

fn ask(cluster: &DevCluster<'_>, orders: &str, key: &str, amount: u32) -> String {
    cluster
        .pando(&format!("ask {orders} --key {key} {amount}"))
        .stdout
        .trim()
        .to_owned()
}
