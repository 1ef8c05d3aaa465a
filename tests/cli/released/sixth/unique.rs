//! Checks the unique messages, the unique schedule and the done ids that release 0.10 stored in `/unique-*`.

use pando_tests::cluster::SOON;
use pando_tests::wait::wait_until;
use serde_json::{Value, json};

use super::super::super::dev::run;
use super::super::answers::mailbox;
use super::super::archive::shown_rows;
use super::super::dev_cluster::DevCluster;
use super::super::rows::assert_holds;

pub async fn assert_done_ids_are_known(cluster: &DevCluster<'_>, set: &str) {
    let done = format!("/unique-{set}/done");
    cluster.pando(&format!("send {done} --id forgotten again"));
    let refused = run(cluster.folder.path(), &format!("send {done} --id paid again")).with_code(4);
    assert!(refused.stderr.contains("a message with another key"), "{refused:#?}");
    assert_eq!(mailbox(&cluster.client, &done).await["enqueued"], 2, "{done}");
}

pub async fn assert_go_on(cluster: &DevCluster<'_>, set: &str) {
    let index = format!("/unique-{set}/index");
    for (key, dropped_for) in [
        ("page-6", None),
        ("page-7", Some("unique")),
        ("page-8", None),
        ("page-9", None),
    ] {
        let line = format!("send {index} again --key {key} --unique --output json");
        let sent = cluster.pando(&line).json();
        assert_eq!(sent["dropped"][0]["earlier_id"].as_str(), dropped_for, "{key}: {sent}");
    }
    assert_eq!(mailbox(&cluster.client, &index).await["waiting"], 7);
    assert_schedule_waits_for_its_message(cluster, &format!("/unique-{set}/ticks")).await;
}

/// The schedule has had further times since the stop, and its stored message has dropped them all.
async fn assert_schedule_waits_for_its_message(cluster: &DevCluster<'_>, ticks: &str) {
    let look = async || mailbox(&cluster.client, ticks).await;
    let next = |row: &Value| row["schedules"][0]["next"].as_u64().unwrap();
    let mailboxes = shown_rows(cluster.folder, "mailbox.json");
    let then = mailboxes.iter().find(|row| row["path"] == ticks).unwrap();
    let now = wait_until("a further time", SOON, look, |now| next(now) > next(then)).await;
    assert_holds(ticks, &now, &json!({ "enqueued": 1, "waiting": 1 }));

    cluster.pando(&format!("mailbox resume {ticks}"));
    wait_until("the stored message", SOON, look, |now| now["done"] != 0).await;
}
