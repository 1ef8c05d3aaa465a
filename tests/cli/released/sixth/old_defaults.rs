//! Checks that the trees that release 0.10 stored with the old defaults still behave as those defaults say.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::SystemTime;

use pando_protocol::message::Query;
use pando_tests::cluster::{SOON, path};
use pando_tests::wait::{wait_until, wait_until_blocking};
use serde_json::{Value, json};

use super::super::answers::Answers;
use super::super::dev_cluster::DevCluster;
use super::super::fifth::recovery::explain;
use super::super::fourth::homes::{home, restore_folder};
use super::super::rows::text_of;
use super::super::third::working::row;
use super::confinement::assert_is_not_confined;
use super::members::{charged_attempts, variable, wait_for_job, wait_for_mailbox, wait_for_next_run, wait_for_state};
use super::servers::WebServer;

/// The trees of one set: without an edition, with edition 1, and with the keys that select the old defaults.
pub fn trees(set: &str) -> [String; 3] {
    ["noedition", "edition1", "oldkeys"].map(|kind| format!("/{kind}-{set}"))
}

pub async fn restore_folders(cluster: &DevCluster<'_>, set: &str) {
    for tree in trees(set) {
        restore_folder(cluster, &format!("{tree}/db")).await;
    }
}

/// Starts `late` and `checked`. Returns each tree, with the number of checks until its `checked` was ready.
pub async fn begin_readiness_checks(cluster: &DevCluster<'_>, sets: &[&str], web: &WebServer) -> Vec<(String, usize)> {
    let mut checks = Vec::new();
    for tree in sets.iter().copied().flat_map(trees) {
        cluster.pando(&format!("start {tree}/checked"));
        wait_for_state(cluster, &format!("{tree}/checked"), "running").await;
        let count = web.bodies(&tree).len();
        assert!(count > 0, "{tree}/checked is ready without a check");
        cluster.pando(&format!("start {tree}/late"));
        checks.push((tree, count));
    }
    checks
}

/// `late` never gets ready, so it is killed after 10 s. A repeated check of `checked` would have come by then.
pub async fn assert_readiness_checks_have_ended(cluster: &DevCluster<'_>, web: &WebServer, checks: &[(String, usize)]) {
    for (tree, count) in checks {
        let late = format!("{tree}/late");
        let killing = async || {
            let history = cluster.client.ask(Query::History(path(&late))).await;
            let mut causes = history.as_array().unwrap().iter().map(|ending| &ending["cause"]);
            causes.find(|cause| cause["class"] == "unhealthy").cloned()
        };
        let cause = wait_until(&late, SOON, killing, Option::is_some).await.unwrap();
        assert!(text_of(&cause, "message").contains(" 10 s"), "{cause:#}");
        assert_eq!(web.bodies(tree).len(), *count, "{tree}/checked");
    }
}

pub async fn assert_go_on(cluster: &DevCluster<'_>, set: &str) {
    for tree in trees(set) {
        assert_messages_get_three_attempts(cluster, &format!("{tree}/mail")).await;
        assert_restart_interrupts_a_message(cluster, &format!("{tree}/mail")).await;
        assert_only_the_cron_job_is_retried(cluster, &tree).await;
        assert_workers_restart_at_once(cluster, &format!("{tree}/pool")).await;
        assert_database_has_its_files(cluster, &format!("{tree}/db")).await;
    }
}

/// `bad` crashes at each start once the database is there.
pub async fn assert_crash_loops_fail_the_trees(cluster: &DevCluster<'_>, set: &str) {
    for tree in trees(set) {
        cluster.pando(&format!("start {tree}/bad"));
    }
    for tree in trees(set) {
        let root = wait_for_state(cluster, &tree, "failed").await;
        assert_eq!(root["waiting"], "an operator", "{tree}");
        let explanation = explain(&cluster.client, &tree).await;
        assert!(text_of(&explanation, "next").starts_with("nothing"), "{explanation:#}");
        assert_eq!(row(cluster, &format!("{tree}/db")).await["pid"], Value::Null);
    }
}

async fn assert_messages_get_three_attempts(cluster: &DevCluster<'_>, mail: &str) {
    for (dead, payload, how) in [(1, "fail", "failed"), (2, "crash", "crashed")] {
        cluster.pando(&format!("send {mail} --id {payload} {payload}"));
        wait_for_mailbox(cluster, mail, json!({ "dead": dead })).await;
        assert_eq!(charged_attempts(cluster, mail, payload).await, [how; 3]);
    }
}

/// The message `long` cannot finish yet, because the database is away.
async fn assert_restart_interrupts_a_message(cluster: &DevCluster<'_>, mail: &str) {
    cluster.pando(&format!("send {mail} long"));
    let held = wait_for_mailbox(cluster, mail, json!({ "in_flight": 1 })).await;
    cluster.pando(&format!("restart {mail}"));
    wait_for_next_run(cluster, &held["workers"][0]).await;
    wait_for_mailbox(cluster, mail, json!({ "in_flight": 1, "done": 0, "charged": 6 })).await;
}

async fn assert_only_the_cron_job_is_retried(cluster: &DevCluster<'_>, tree: &str) {
    wait_for_missed_time(cluster, &format!("{tree}/retried")).await;
    for (name, runs) in [("migrate", 1), ("retried", 3)] {
        let job = format!("{tree}/{name}");
        let before = wait_for_job(cluster, &job, json!({ "active": false })).await;
        let crashes_before = crashes(cluster, &job).await;
        cluster.pando(&format!("job run {job}"));
        let failed = before["failed"].as_u64().unwrap() + 1;
        wait_for_job(cluster, &job, json!({ "active": false, "failed": failed })).await;
        assert_eq!(crashes(cluster, &job).await - crashes_before, runs, "{job}");
    }
}

/// Waits until a cron job has begun the run for a time that it has missed since the release, if there is one.
async fn wait_for_missed_time(cluster: &DevCluster<'_>, job: &str) {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let next = async || cluster.client.ask(Query::Jobs(Some(path(job)))).await[0]["next"].as_u64();
    wait_until(&format!("a future time of {job}"), SOON, next, |next| *next > Some(now)).await;
}

async fn crashes(cluster: &DevCluster<'_>, child: &str) -> u64 {
    let history = cluster.client.ask(Query::History(path(child))).await;
    let endings = history.as_array().unwrap().iter();
    let crashes = endings.filter(|ending| ending["cause"]["class"] == "crash");
    crashes.map(|ending| ending["count"].as_u64().unwrap()).sum()
}

async fn assert_workers_restart_at_once(cluster: &DevCluster<'_>, pool: &str) {
    cluster.pando(&format!("start {pool} --wait"));
    cluster.pando(&format!("restart {pool} --wait"));
    let events = cluster.pando(&format!("events {pool} --output json")).json_lines();
    let kinds = events.iter().map(|event| text_of(event, "kind"));
    let since_restart = kinds.skip_while(|kind| *kind != "member_restarted");
    let runs: Vec<_> = since_restart
        .filter(|kind| ["child_exited", "child_started"].contains(kind))
        .collect();
    assert_eq!(runs, ["child_exited", "child_exited", "child_started", "child_started"]);
    // The nodes have few free slots.
    cluster.pando(&format!("stop {pool}"));
}

async fn assert_database_has_its_files(cluster: &DevCluster<'_>, db: &str) {
    assert_is_not_confined(cluster, db).await;
    let now = row(cluster, db).await;
    let region = || variable(&now, "REGION");
    wait_until_blocking(db, SOON, region, |region| region.as_deref() == Some("north"));
    let folder = home(cluster, &cluster.data, db);
    let mode = fs::metadata(folder.join("app.env")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o644, "{db}");
    assert_eq!(
        fs::read_to_string(folder.join("conf/app.ini")).unwrap().trim(),
        "size = 1"
    );
}
