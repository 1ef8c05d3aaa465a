//! Tests rolling upgrades and downgrades between the real build of the previous release and this build.

mod killed_voters;
mod too_old;

use std::process::Command;

use pando_client::Client;
use pando_protocol::mail::NewMessage;
use pando_protocol::message::{Change, Found, Query};
use pando_supervision::RULES;
use pando_tests::cluster::{Cluster, Options, SOON, path, said};
use pando_tests::overload::{talker, waiting};
use pando_tests::programs;
use pando_tests::wait::{wait_until, wait_until_blocking};
use tokio_util::sync::CancellationToken;

use super::versions::upgrade;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn a_cluster_with_hold_rules_can_be_downgraded_to_release_0_10() {
    let old = programs::of_release("0.10").join("pando-node");
    let hold = "--hold-rules=10";
    let flags = vec!["--log-size".into(), "1".into()];
    let mut cluster = Cluster::with(Options {
        program: Some(old.clone()),
        flags,
        ..Options::default()
    })
    .await;
    cluster
        .apply("name = 't'\n[[children]]\nid = 'w'\ncount = 2\ncommand = ['mail-worker']\nmailbox = {}")
        .await;
    cluster.node("n1").set_flag(hold);
    for node in ["n1", "n2", "n3"] {
        upgrade(&mut cluster, node).await;
    }
    // The new build writes entries of many kinds, and enough of them for snapshots.
    cluster.apply(CRASHING).await;
    cluster.done(&["token", "create", "ci", "--role", "viewer"]);
    std::fs::write(
        cluster.folder().join("lines"),
        format!("{}\n", "x".repeat(1_000)).repeat(3_000),
    )
    .unwrap();
    for step in [
        "restart /t",
        "send /t/w --lines lines",
        "node drain n2",
        "node undrain n2",
        "send /t/w late --delay 1h",
    ] {
        cluster.done(&step.split(' ').collect::<Vec<_>>());
    }
    assert_eq!(cluster.status().await.rules, Some(10));
    cluster.node("n1").remove_flag(hold);
    for node in ["n3", "n2", "n1"] {
        cluster.node(node).terminate();
        cluster.node(node).wait_for_end();
        cluster.node(node).set_program(old.clone());
        cluster.node(node).start();
        cluster.all_up().await;
    }
    cluster.whole("/t").await;
    let look = async || cluster.ask(Query::Mailboxes(None)).await;
    let is_complete =
        |found: &Found| matches!(found, Found::Mailboxes(rows) if (rows[0].done, rows[0].scheduled) == (3_000, 1));
    wait_until("all messages", SOON, look, is_complete).await;
    assert!(cluster.done(&["token", "ls"]).contains("viewer"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn the_old_and_the_new_cli_work_at_each_step_of_an_upgrade_from_release_0_10() {
    let old = programs::of_release("0.10");
    let mut cluster = Cluster::with(Options {
        program: Some(old.join("pando-node")),
        flags: vec!["--log-size".into(), "1".into()],
        ..Options::shipped_timers()
    })
    .await;
    cluster.apply(&waiting("waiting", 600)).await;
    cluster
        .bring_up(&format!(
            "name = 't'\n{}[[children]]\nid = 'w'\ncount = 6\ncommand = ['mail-worker']\nmailbox = {{}}\n",
            talker(3)
        ))
        .await;
    cluster.apply(CRASHING).await;
    let stop = CancellationToken::new();
    let load = tokio::spawn(send_until(cluster.client_of_all(), stop.clone()));
    let mut sent = 0;
    for node in ["n1", "n2", "n3"] {
        upgrade(&mut cluster, node).await;
        for leader in ["n1", "n3"] {
            cluster.make_leader(leader).await;
            cluster.done(&["restart", "/t"]);
            cluster.whole("/t").await;
            for (build, asked) in [
                (&old, "n1"),
                (&old, "n3"),
                (&programs::folder(), "n1"),
                (&programs::folder(), "n3"),
            ] {
                let run = |words: &[&str]| {
                    let mut command = Command::new(build.join("pando"));
                    command
                        .args(words)
                        .env("PANDO_ENDPOINTS", cluster.address(asked))
                        .env("PANDO_IDENTITY", cluster.folder().join("admin"));
                    // Under load a voter may be behind for a moment, and says so.
                    let ask = || said(&command.output().unwrap());
                    let (code, text) =
                        wait_until_blocking("an answer", SOON, ask, |(_, text)| !text.contains(" is busy: "));
                    assert_eq!(code, Some(0), "{command:?} after {node}, led by {leader}: {text}");
                    text
                };
                assert!(run(&["status"]).contains("0 of 600"));
                assert_eq!(run(&["tree", "/waiting"]).lines().count(), 603);
                assert!(run(&["logs", "/t/talker"]).contains("| 3"));
                assert!(run(&["history", "/crashing/w"]).contains("exit code 3"));
                for line in [
                    "explain /crashing/w",
                    "events",
                    "mailbox",
                    "dead-letters ls /t/w",
                    "node ls",
                    "cluster status",
                ] {
                    run(&line.split(' ').collect::<Vec<_>>());
                }
                run(&["send", "/t/w", "hello"]);
                sent += 1;
            }
        }
    }
    stop.cancel();
    sent += load.await.unwrap();
    let look = async || cluster.ask(Query::Mailboxes(None)).await;
    wait_until(
        "all messages",
        SOON,
        look,
        |found| matches!(found, Found::Mailboxes(rows) if rows[0].done == sent),
    )
    .await;
    assert!(cluster.node_rows().await.iter().all(|node| node.losses == 0));
    wait_until(
        "the new rules",
        SOON,
        async || cluster.status().await.rules,
        |rules| *rules == Some(RULES),
    )
    .await;
}

/// A child that keeps crashing and leaves a process behind, so that new nodes report details which old ones do not know.
const CRASHING: &str = "name = 'crashing'\nintensity = 'unlimited'\n[[children]]\nid = 'w'\n\
    command = ['sh', '-c', 'sleep 100 & sleep 0.1; exit 3']\n";

/// Sends up to 2,000 messages a second, and returns their number. With the small log this also causes snapshots.
async fn send_until(client: Client, stop: CancellationToken) -> u64 {
    let message = NewMessage {
        id: None,
        headers: Default::default(),
        payload: vec![b'x'; 500].into(),
    };
    let mut sent = 0;
    while !stop.is_cancelled() {
        let send = Change::Send {
            to: path("/t/w"),
            messages: vec![message.clone(); 20],
            asks: None,
        };
        client
            .change(send, SOON)
            .await
            .expect("the cluster takes messages throughout the upgrade");
        sent += 20;
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    sent
}

/// Applies a spec with the CLI of 0.9, because the defaults of this build need newer rules.
fn apply_with_0_9(cluster: &Cluster, spec: &str) {
    std::fs::write(cluster.folder().join("t.toml"), spec).unwrap();
    let mut apply = Command::new(programs::of_release("0.9").join("pando"));
    apply.args(["apply", "t.toml", "--wait"]).current_dir(cluster.folder());
    apply.env("PANDO_ENDPOINTS", cluster.address("n2"));
    apply.env("PANDO_IDENTITY", cluster.folder().join("admin"));
    let (code, text) = said(&apply.output().unwrap());
    assert_eq!(code, Some(0), "{text}");
}
