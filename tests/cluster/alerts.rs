//! All places show the same problems, and a child announces them.

use std::fs;

use pando_tests::cluster::{Cluster, Options, SOON, said};
use pando_tests::programs;
use pando_tests::wait::wait_until;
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
async fn a_child_announces_problems_and_their_ends_also_after_a_failover_and_without_a_leader() {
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
async fn a_child_cannot_read_the_problems_unless_its_spec_asks_for_that() {
    let cluster = Cluster::with(Options {
        voters: 1,
        ..Options::default()
    })
    .await;
    cluster.apply(&announcer(&cluster, "")).await;
    let history = async || cluster.done(&["history", "/alerts/a"]);
    wait_until("the refusal", SOON, history, |text| text.contains("reads_problems")).await;
}
