//! Tests `pando alert`, and that every view lists the same problems.

use std::fs;
use std::time::Duration;

use pando_tests::cluster::{Cluster, Options, SOON, said};
use pando_tests::programs;
use pando_tests::wait::{pass, wait_until};
use serde_json::Value;

const HOMELESS: &str = "name = 'db'\n[[children]]\nid = 'main'\ncommand = ['true']\nplace.require = ['ssd=yes']";

/// The first call of its command fails. All later ones append their input to the file `calls`.
fn announcer(cluster: &Cluster, keys: &str) -> String {
    let script = "if test -e tried; then cat >> calls; else touch tried; exit 1; fi";
    let (pando, folder) = (programs::folder().join("pando"), cluster.folder());
    format!(
        "name = 'alerts'\n[[children]]\nid = 'a'\ncwd = {folder:?}\n{keys}\n\
         command = [{pando:?}, 'alert', '--after', '1s', '--', 'sh', '-c', '{script}']"
    )
}

/// Its calls append their input to `calls`. While the file `revoked` exists, they fail and add a line to `refused`.
fn announcer_with(cluster: &Cluster, flags: &str) -> String {
    let script = "if test -e revoked; then echo >> refused; exit 1; else cat >> calls; fi";
    let folder = cluster.folder();
    format!(
        "name = 'alerts'\n[[children]]\nid = 'a'\ncwd = {folder:?}\nreads_problems = true\non_disconnect = 'continue'\n\
         command = ['pando', 'alert', '--after', '1s', {flags}, '--', 'sh', '-c', '{script}']\n\
         [[children]]\nid = 'memory'\ncommand = ['pando', 'alert', '--serve-memory']\nmailbox = {{}}"
    )
    .replace("'pando'", &format!("{:?}", programs::folder().join("pando")))
}

async fn one_voter() -> Cluster {
    Cluster::with(Options {
        voters: 1,
        ..Options::default()
    })
    .await
}

/// Waits until the file has at least so many lines with this text, and returns their number.
async fn has_lines(cluster: &Cluster, file: &str, text: &str, least: usize) -> usize {
    let count = async || {
        let content = fs::read_to_string(cluster.folder().join(file)).unwrap_or_default();
        content.lines().filter(|line| line.contains(text)).count()
    };
    wait_until(&format!("{least} lines in {file}"), SOON, count, |count| {
        *count >= least
    })
    .await
}

async fn remembers(cluster: &Cluster, id: &str, expected: bool) {
    let state = async || cluster.cli(&["state", "show", "/alerts/memory", "/alerts/a"]);
    wait_until("the memory", SOON, state, |output| {
        said(output).1.contains(id) == expected
    })
    .await;
}

async fn is_called(cluster: &Cluster, id: &str, states: &[&str]) -> Vec<Value> {
    let calls = async || {
        let text = fs::read_to_string(cluster.folder().join("calls")).unwrap_or_default();
        Vec::from_iter(
            text.lines()
                .flat_map(serde_json::from_str::<Value>)
                .filter(|call| call["id"] == id),
        )
    };
    let fits = |calls: &Vec<Value>| {
        calls
            .iter()
            .map(|call| &call["state"])
            .eq(states.iter().map(|state| &**state))
    };
    wait_until(&format!("{states:?} for {id}"), SOON, calls, fits).await
}

#[tokio::test]
async fn pando_alert_reports_problems_and_their_ends_also_after_a_failover_and_without_a_leader() {
    let mut cluster = Cluster::with(Options {
        http: true,
        ..Options::default()
    })
    .await;
    cluster
        .bring_up(&announcer(
            &cluster,
            "reads_problems = true\non_disconnect = 'continue'",
        ))
        .await;
    cluster.apply(HOMELESS).await;
    let calls = is_called(&cluster, "member:/db/main", &["open"]).await;
    assert!(calls[0]["text"].as_str().unwrap().contains("ssd=yes"), "{calls:?}");
    let (code, text) = said(&cluster.cli(&["status", "--check"]));
    assert!(code == Some(1) && text.contains("/db/main cannot start yet"), "{text}");
    cluster.done(&["status"]);
    let metrics = cluster.get(&cluster.leader().await, "/metrics").await.unwrap();
    assert_eq!(
        metrics.sample(r#"pando_problem{kind="waiting",subject="/db/main",severity="warning"}"#),
        Some(1.0)
    );
    cluster.done(&["delete", "db"]);
    is_called(&cluster, "member:/db/main", &["open", "ended"]).await;

    let lost = cluster.home("/alerts/a").await;
    cluster.node(&lost).kill();
    is_called(&cluster, &format!("node:{lost}"), &["open"]).await;
    is_called(&cluster, "member:/db/main", &["open", "ended"]).await;

    let home = cluster.home("/alerts/a").await;
    let third = cluster.others(&lost).into_iter().find(|node| *node != home).unwrap();
    fs::remove_file(cluster.folder().join("calls")).unwrap();
    cluster.node(&third).kill();
    is_called(&cluster, "no_leader:cluster", &["open"]).await;
    assert_eq!(cluster.cli(&["status", "--check"]).status.code(), Some(3));
}

#[tokio::test]
async fn the_problem_of_a_worker_does_not_end_when_a_second_worker_fails() {
    let cluster = one_voter().await;
    let folder = cluster.folder();
    cluster.bring_up(&announcer_with(&cluster, "'--repeat', '1d'")).await;
    let pool = format!(
        "name = 'shop'\nwhen_spent = 'hold'\nintensity = {{ max_restarts = 0, within = '1h' }}\n\
         [[children]]\nid = 'web'\ncount = 3\ncwd = {folder:?}\n\
         command = ['sh', '-c', 'until test -e fail$PANDO_INDEX; do sleep 0.1; done; exit 1']"
    );
    cluster.bring_up(&pool).await;
    fs::write(folder.join("fail0"), "").unwrap();
    let calls = is_called(&cluster, "member:/shop/web/0", &["open"]).await;
    assert_eq!(calls[0]["subject"], "/shop/web/0");
    fs::write(folder.join("fail1"), "").unwrap();
    is_called(&cluster, "workers:/shop/web", &["open"]).await;
    // A wrong end would come before the call about this later problem.
    cluster.apply(HOMELESS).await;
    is_called(&cluster, "member:/db/main", &["open"]).await;
    is_called(&cluster, "member:/shop/web/0", &["open"]).await;
    cluster.done(&["delete", "shop"]);
    for id in ["member:/shop/web/0", "workers:/shop/web"] {
        is_called(&cluster, id, &["open", "ended"]).await;
    }
}

#[tokio::test]
async fn the_pings_stop_while_a_call_fails_and_while_there_is_no_leader() {
    let mut cluster = Cluster::start().await;
    let flags = "'--ping', 'echo >> pings', '--ping-every', '1s'";
    cluster.bring_up(&announcer_with(&cluster, flags)).await;
    has_lines(&cluster, "pings", "", 1).await;
    fs::write(cluster.folder().join("revoked"), "").unwrap();
    cluster.apply(HOMELESS).await;
    has_lines(&cluster, "refused", "", 2).await;
    let pings = has_lines(&cluster, "pings", "", 1).await;
    has_lines(&cluster, "refused", "", 3).await;
    assert_eq!(has_lines(&cluster, "pings", "", 1).await, pings);
    fs::remove_file(cluster.folder().join("revoked")).unwrap();
    has_lines(&cluster, "pings", "", pings + 1).await;

    let home = cluster.home("/alerts/a").await;
    for node in cluster.others(&home) {
        cluster.node(&node).kill();
    }
    has_lines(&cluster, "calls", "no_leader:cluster", 1).await;
    let pings = has_lines(&cluster, "pings", "", 1).await;
    pass(Duration::from_secs(2)).await;
    assert_eq!(has_lines(&cluster, "pings", "", 1).await, pings);
}

#[tokio::test]
async fn pando_alert_keeps_reporting_a_failing_ping_even_if_the_path_in_its_flag_memory_is_missing() {
    let cluster = one_voter().await;
    let flags = "'--ping', 'test -e mended', '--ping-every', '1s', '--repeat', '1s', '--memory', '/alerts/typo'";
    cluster.bring_up(&announcer_with(&cluster, flags)).await;
    has_lines(&cluster, "calls", "warning: The ping fails", 2).await;
    fs::write(cluster.folder().join("mended"), "").unwrap();
    has_lines(&cluster, "calls", "ended: cluster had the problem ping_failed for", 1).await;
    let log = cluster.done(&["logs", "/alerts/a"]);
    assert!(log.contains("the memory /alerts/typo cannot be used"), "{log}");
    let (code, text) = said(&cluster.cli(&["alert", "--repeat", "0s", "--", "true"]));
    assert!(code == Some(2) && text.contains("at least 1s"), "{text}");
}

#[tokio::test]
async fn another_node_announces_the_end_of_a_problem_that_a_power_cut_has_delayed() {
    let mut cluster = Cluster::with(Options::short_lease()).await;
    cluster
        .bring_up(&announcer_with(&cluster, "'--memory', '/alerts/memory'"))
        .await;
    cluster.apply(HOMELESS).await;
    has_lines(&cluster, "calls", "member:/db/main", 1).await;
    remembers(&cluster, "member:/db/main", true).await;
    fs::write(cluster.folder().join("revoked"), "").unwrap();
    cluster.done(&["delete", "db"]);
    has_lines(&cluster, "refused", "", 1).await;

    let home = cluster.home("/alerts/a").await;
    for node in cluster.nodes() {
        node.kill();
    }
    for node in cluster.nodes() {
        node.wait_for_guard();
    }
    fs::remove_file(cluster.folder().join("revoked")).unwrap();
    for node in cluster.others(&home) {
        cluster.node(&node).start();
    }
    has_lines(
        &cluster,
        "calls",
        "ended: /db/main had the problem waiting for at most",
        1,
    )
    .await;
    remembers(&cluster, "member:/db/main", false).await;
}

#[tokio::test]
async fn a_child_cannot_read_the_problems_unless_its_spec_asks_for_that() {
    let cluster = one_voter().await;
    cluster.apply(&announcer(&cluster, "")).await;
    let history = async || cluster.done(&["history", "/alerts/a"]);
    wait_until("the refusal", SOON, history, |text| text.contains("reads_problems")).await;
}
