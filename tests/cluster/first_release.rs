//! Programs of the first release work in one cluster with those of this build.

use std::path::PathBuf;
use std::process::Command;

use pando_protocol::message::{Found, Query};
use pando_tests::cluster::{Cluster, Options, SOON, said};
use pando_tests::overload::{talker, waiting};
use pando_tests::programs;
use pando_tests::wait::wait_until;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the programs of the first release in PANDO_FIRST_RELEASE; `.ci/long` builds them"]
async fn both_command_lines_work_at_each_step_of_an_upgrade_under_old_and_new_leaders() {
    let old = PathBuf::from(std::env::var_os("PANDO_FIRST_RELEASE").expect("PANDO_FIRST_RELEASE"));
    let mut cluster = Cluster::with(Options { program: Some(old.join("pando-node")), ..Options::default() }).await;
    cluster.apply_once_rules_are_raised(&waiting("waiting", 600)).await;
    cluster
        .bring_up(&format!(
            "name = 't'\n{}[[children]]\nid = 'w'\ncount = 6\ncommand = ['mail-worker']\nmailbox = {{}}\n",
            talker(3)
        ))
        .await;
    let mut sent = 0;
    for node in ["n1", "n2", "n3"] {
        cluster.node(node).terminate();
        cluster.node(node).wait_for_end();
        cluster.node(node).set_program(programs::folder().join("pando-node"));
        cluster.node(node).start();
        cluster.all_up().await;
        cluster.caught_up().await;
        for leader in ["n1", "n3"] {
            cluster.done(&["cluster", "transfer", leader]);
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
                    let (code, text) = said(&command.output().unwrap());
                    assert_eq!(code, Some(0), "{command:?} after {node}, led by {leader}: {text}");
                    text
                };
                assert!(run(&["status"]).contains("0 of 600"));
                assert_eq!(run(&["tree", "/waiting"]).lines().count(), 603);
                assert!(run(&["logs", "/t/talker"]).contains("| 3"));
                run(&["send", "/t/w", "hello"]);
                sent += 1;
            }
        }
    }
    let look = async || cluster.ask(Query::Mailboxes(None)).await;
    wait_until("all messages", SOON, look, |found| matches!(found, Found::Mailboxes(rows) if rows[0].done == sent))
        .await;
    assert!(cluster.node_rows().await.iter().all(|node| node.losses == 0));
}
