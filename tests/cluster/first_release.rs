//! Programs of the first release work in one cluster with those of this build.

use std::path::PathBuf;
use std::process::Command;

use pando_protocol::client::Client;
use pando_protocol::mail::NewMessage;
use pando_protocol::message::{Change, Found, Query};
use pando_tests::cluster::{Cluster, Options, SOON, path, said};
use pando_tests::overload::{talker, waiting};
use pando_tests::programs;
use pando_tests::wait::{wait_until, wait_until_blocking};
use tokio_util::sync::CancellationToken;

use super::versions::{a_new_key_waits_for_upgrades_from, upgrade};

fn first_release() -> PathBuf {
    std::env::var_os("PANDO_FIRST_RELEASE").expect("PANDO_FIRST_RELEASE").into()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the programs of the first release in PANDO_FIRST_RELEASE; `.ci/long` builds them"]
async fn nodes_of_the_first_release_are_named_as_too_old_for_a_new_key() {
    a_new_key_waits_for_upgrades_from(first_release().join("pando-node"), 2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the programs of the first release in PANDO_FIRST_RELEASE; `.ci/long` builds them"]
async fn both_command_lines_work_at_each_step_of_an_upgrade_under_old_and_new_leaders() {
    let old = first_release();
    let mut cluster = Cluster::with(Options {
        program: Some(old.join("pando-node")),
        flags: vec!["--log-size".into(), "1".into()],
        ..Options::default()
    })
    .await;
    cluster.apply_once_rules_are_raised(&waiting("waiting", 600)).await;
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
            for (build, asked) in [(&old, "n1"), (&old, "n3"), (&programs::folder(), "n1"), (&programs::folder(), "n3")]
            {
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
                for line in
                    ["explain /crashing/w", "events", "mailbox", "dead-letters ls /t/w", "node ls", "cluster status"]
                {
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
    wait_until("all messages", SOON, look, |found| matches!(found, Found::Mailboxes(rows) if rows[0].done == sent))
        .await;
    assert!(cluster.node_rows().await.iter().all(|node| node.losses == 0));
}

/// A child that keeps crashing and leaves a process behind, so that new nodes report details which old ones do not know.
const CRASHING: &str = "name = 'crashing'\nintensity = 'unlimited'\n[[children]]\nid = 'w'\n\
    command = ['sh', '-c', 'sleep 100 & sleep 0.1; exit 3']\n";

/// Sends up to 2,000 messages a second, and returns their number. With the small log this also causes snapshots.
async fn send_until(client: Client, stop: CancellationToken) -> u64 {
    let message = NewMessage { id: None, headers: Default::default(), payload: vec![b'x'; 500].into() };
    let mut sent = 0;
    while !stop.is_cancelled() {
        let send = Change::Send { to: path("/t/w"), messages: vec![message.clone(); 20], asks: None };
        client.change(send, SOON).await.expect("the cluster takes messages throughout the upgrade");
        sent += 20;
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    sent
}
