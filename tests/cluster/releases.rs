//! Tests rolling upgrades and downgrades between real builds of earlier releases and this build.

mod killed_voters;

use std::path::PathBuf;
use std::process::Command;

use pando_protocol::client::Client;
use pando_protocol::mail::NewMessage;
use pando_protocol::message::{Change, Found, Query};
use pando_supervision::RULES;
use pando_tests::cluster::{Cluster, Options, SOON, free_socket, path, said, sleepers};
use pando_tests::overload::{talker, waiting};
use pando_tests::programs;
use pando_tests::wait::{wait_until, wait_until_blocking};
use tokio_util::sync::CancellationToken;

use super::versions::{a_new_key_waits_for_upgrades_from, upgrade};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn nodes_of_release_0_2_are_named_as_too_old_for_a_new_spec_key() {
    a_new_key_waits_for_upgrades_from(programs::of_release("0.2").join("pando-node"), 2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn nodes_of_release_0_6_are_named_as_too_old_for_a_new_spec_key() {
    a_new_key_waits_for_upgrades_from(programs::of_release("0.6").join("pando-node"), 6).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn the_old_and_the_new_cli_work_at_each_step_of_an_upgrade_from_release_0_2() {
    upgrade_under_old_and_new_leaders(programs::of_release("0.2")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn the_old_and_the_new_cli_work_at_each_step_of_an_upgrade_from_release_0_6() {
    upgrade_under_old_and_new_leaders(programs::of_release("0.6")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn the_old_and_the_new_cli_work_at_each_step_of_an_upgrade_from_release_0_7() {
    upgrade_under_old_and_new_leaders(programs::of_release("0.7")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn the_old_and_the_new_cli_work_at_each_step_of_an_upgrade_from_release_0_8() {
    upgrade_under_old_and_new_leaders(programs::of_release("0.8")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn the_old_and_the_new_cli_work_at_each_step_of_an_upgrade_from_release_0_9() {
    upgrade_under_old_and_new_leaders(programs::of_release("0.9")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn the_old_and_the_new_cli_work_at_each_step_of_an_upgrade_from_release_0_10() {
    upgrade_under_old_and_new_leaders(programs::of_release("0.10")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn nodes_of_release_0_6_fail_a_task_with_binary_output_or_input_and_serve_no_service_with_allow() {
    let program = Some(programs::of_release("0.6").join("pando-node"));
    let mut cluster = Cluster::with(Options {
        voters: 1,
        agents: 1,
        program,
        ..Options::default()
    })
    .await;
    cluster
        .apply(&(sleepers("name = 't'", &["w"]) + "ports.http = 'auto'"))
        .await;
    std::fs::write(cluster.folder().join("input"), "exit 3").unwrap();
    let run = |cluster: &Cluster, script: &str, input: &str| {
        let input = std::fs::File::open(cluster.folder().join(input)).unwrap();
        said(
            &cluster
                .cli_command(&["run", "sh", "-c", script])
                .stdin(input)
                .output()
                .unwrap(),
        )
    };
    assert_eq!(run(&cluster, "echo text", "/dev/null"), (Some(0), "text\n".into()));
    assert_eq!(run(&cluster, r"printf '\351'", "/dev/null").0, Some(125));
    assert_eq!(run(&cluster, "sleep 1; sh", "input").0, Some(125));

    upgrade(&mut cluster, "n1").await;
    let service = format!(
        "ports.http = 'auto'\nservice = {{ port = {}, allow = '10.0.0.0/8' }}",
        free_socket().port()
    );
    std::fs::write(
        cluster.folder().join("u.toml"),
        sleepers("name = 'u'", &["w"]) + &service,
    )
    .unwrap();
    // The old agent would refuse to pass the new key on.
    let apply = || said(&cluster.cli(&["--endpoints", cluster.address("n1"), "apply", "u.toml"]));
    wait_until_blocking("the rules to be raised", SOON, apply, |(code, _)| *code == Some(0));
    assert_eq!(run(&cluster, "sh", "input").0, Some(3));
    assert_eq!(cluster.service_entry().await, "n1");
    let nodes = || cluster.done(&["node", "ls"]);
    wait_until_blocking("the note", SOON, nodes, |list| list.contains("too old for allow"));
    assert!(!cluster.node("n2").log_tail(10_000).contains("accepts the clients"));
    let new = cluster.cli_command(&[]);
    let mut old = Command::new(programs::of_release("0.6").join("pando"));
    old.args(["run", "echo", "text"])
        .envs(new.get_envs().filter_map(|(name, value)| Some((name, value?))));
    assert_eq!(said(&old.output().unwrap()), (Some(0), "text\n".into()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn a_cluster_with_hold_rules_can_be_downgraded_to_release_0_6() {
    go_back_to(programs::of_release("0.6"), 6).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn a_cluster_with_hold_rules_can_be_downgraded_to_release_0_7() {
    go_back_to(programs::of_release("0.7"), 7).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn a_cluster_with_hold_rules_can_be_downgraded_to_release_0_8() {
    go_back_to(programs::of_release("0.8"), 8).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn a_cluster_with_hold_rules_can_be_downgraded_to_release_0_9() {
    go_back_to(programs::of_release("0.9"), 9).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; `.ci/long upgrades` builds them"]
async fn a_cluster_with_hold_rules_can_be_downgraded_to_release_0_10() {
    go_back_to(programs::of_release("0.10"), 10).await;
}

/// Upgrades a cluster that holds the rules of this release, uses it, and starts the release again.
async fn go_back_to(release: PathBuf, version: u32) {
    let old = release.join("pando-node");
    let hold = format!("--hold-rules={version}");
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
    cluster.node("n1").set_flag(&hold);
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
    assert_eq!(cluster.status().await.rules, Some(version));
    if version < 7 {
        assert!(
            said(&cluster.cli(&["certs", "revoke", "eve"]))
                .1
                .contains("the cluster uses version 6")
        );
    }
    cluster.node("n1").remove_flag(&hold);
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

async fn upgrade_under_old_and_new_leaders(old: PathBuf) {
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
