//! Compares stored keys, jobs and revocations with the output that release 0.7 recorded.
//!
//! Nothing here changes the cluster.

use pando_protocol::mail::Payload;
use pando_protocol::message::Query;
use pando_tests::cluster::path;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::super::answers::Answers;
use super::super::archive::{has_lost_its_runs, may_catch_up, shown, shown_rows};
use super::super::rows::{assert_holds, path_of, text_of, without};
use super::super::stored;
use super::SETS;

/// These fields of a job follow the clock.
pub const TIMES_OF_JOBS: [&str; 2] = ["next", "skipped"];

/// Checks everything that does not change by itself.
pub async fn assert_kept(folder: &TempDir, cluster: &impl Answers) {
    stored::assert_content(folder, cluster).await;
    stored::assert_mailboxes(folder, cluster, changing_counters).await;
    assert_keys(folder, cluster).await;
    assert_holds("jobs", &cluster.ask(Query::Jobs(None)).await, &shown_jobs(folder));
    assert_holds(
        "revocations",
        &cluster.ask(Query::Revocations).await,
        &shown(folder, "revoked.json")[0],
    );
}

/// The jobs that the release showed, with the fields that outlast a stop.
pub fn shown_jobs(folder: &TempDir) -> Value {
    let mut jobs = shown_rows(folder, "jobs.json");
    for job in jobs.iter_mut().filter(|job| has_lost_its_runs(job)) {
        *job = without(job, &["succeeded", "last_success", "last_duration_ms"]);
    }
    for job in jobs.iter_mut().filter(|job| may_catch_up(job)) {
        *job = without(job, &["active", "failed", "problem", "last_duration_ms"]);
    }
    without(&json!(jobs), &TIMES_OF_JOBS)
}

/// The verdicts and reasons to wait that these rows have, and that `tree` does not have.
pub fn changed_verdicts(expected: &[Value], tree: &Value) -> Vec<String> {
    let now: Vec<_> = tree.as_array().unwrap().iter().map(outlook).collect();
    expected
        .iter()
        .map(outlook)
        .filter(|then| !now.contains(then))
        .collect()
}

fn outlook(row: &Value) -> String {
    let reason = row["waiting"].as_str().unwrap_or_default();
    // The reason of a cron job ends with its next time, after a comma.
    let reason = if reason.starts_with("its next time,") {
        "its next time"
    } else if reason.starts_with("its delay ends in ") {
        "its delay"
    } else {
        // The pause of a failed member runs down.
        reason
            .split_once(" starts in ")
            .map_or(reason, |(next_try, _)| next_try)
    };
    format!("{} {} ({reason})", text_of(row, "path"), text_of(row, "verdict"))
}

fn changing_counters(now: &Value, then: &Value) -> Vec<&'static str> {
    // These mailboxes may hold replies, and the cluster forgets those after a minute.
    let mailbox = text_of(then, "path");
    let was_asked = [
        "/accounts",
        "/mail-early/",
        "/retries-",
        "/alerts-",
        "/sleep-",
        "/unique-",
    ]
    .iter()
    .any(|part| mailbox.contains(part));
    if was_asked && now["bytes"].as_u64() < then["bytes"].as_u64() {
        return vec!["bytes"];
    }
    // The end of its worker has released the cancelled message that this mailbox held.
    if mailbox == "/results-late/deaf" && now["purged"] == 1 && now["in_flight"] == 0 {
        return vec!["purged", "in_flight", "bytes"];
    }
    // The end of its worker has interrupted the message of this mailbox, so it runs again.
    if mailbox.starts_with("/finish-") {
        return vec!["waiting", "in_flight", "redelivered", "bytes"];
    }
    Vec::new()
}

async fn assert_keys(folder: &TempDir, cluster: &impl Answers) {
    for mailbox in shown(folder, "keys.jsonl") {
        let query = Query::Keys {
            of: path_of(&mailbox, "path"),
            after: String::new(),
            limit: 100,
            whole: true,
        };
        assert_holds("keys", &cluster.ask(query).await, &mailbox["keys"]);
    }
    for state in shown(folder, "states.jsonl") {
        let rows = cluster
            .ask(Query::Key {
                of: path_of(&state, "path"),
                key: text_of(&state, "key").into(),
            })
            .await;
        let stored = match rows[0]["state_base64"].as_str() {
            Some(encoded) => Payload::from_base64(encoded).unwrap(),
            None => Payload::from(text_of(&rows[0], "state")),
        };
        let hex: Vec<_> = stored.bytes().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex.concat(), state["hex"], "{state}");
    }
    for set in SETS {
        let deleted = Query::Key {
            of: path(&format!("/actors-{set}/accounts")),
            key: "deleted".into(),
        };
        assert_eq!(cluster.ask(deleted).await, json!([]));
    }
}
