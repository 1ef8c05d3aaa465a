//! Load costs no lease and no child.

use std::time::Duration;

use pando_tests::cluster::{Cluster, Options, sleepers};
use pando_tests::overload::Overload;

#[tokio::test(flavor = "multi_thread")]
async fn jobs_waiting_children_readers_and_messages_together_cost_no_child() {
    let _alone = crate::MACHINE.lock().await;
    let load =
        Overload { slots: 32, jobs: 2_000, waiting_trees: 1, readers: 10, loops: 1, time: Duration::from_secs(10) };
    let outcome = load.run().await;
    assert_eq!(outcome.losses, 0);
    let failed: Vec<_> = outcome.commands.iter().filter(|command| command.answered.is_err()).collect();
    assert!(failed.is_empty(), "{failed:#?}");
    assert!(outcome.messages > 0 && outcome.starts > 96, "{} messages, {} starts", outcome.messages, outcome.starts);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs optimised programs; `.ci/long` runs it"]
async fn the_full_load_costs_no_child_and_no_election() {
    let _alone = crate::MACHINE.lock().await;
    let outcome = Overload::full(Duration::from_secs(60)).run().await;
    assert_eq!((outcome.losses, outcome.elections), (0, 0));
    assert_eq!(outcome.commands.iter().find_map(|command| command.answered.as_ref().err()), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_children_and_the_threads_for_beats_and_votes_keep_the_priority_of_the_node() {
    let _alone = crate::MACHINE.lock().await;
    let prefix = |_: &str| ["nice", "-n", "1"].map(String::from).to_vec();
    let mut cluster = Cluster::with(Options { voters: 1, prefix, ..Options::default() }).await;
    cluster.bring_up(&sleepers("name = 't'", &["a"])).await;
    cluster.done(&["logs", "/t/a"]);

    let node = format!("/proc/{}", cluster.node("n1").pid());
    let (_, usual) = name_and_nice(&node).unwrap();
    let threads = std::fs::read_dir(format!("{node}/task")).unwrap();
    let threads = threads.filter_map(|thread| name_and_nice(thread.ok()?.path().to_str()?));
    let mut urgent: Vec<String> = threads.filter(|(_, nice)| *nice <= usual).map(|(name, _)| name).collect();
    urgent.sort();
    // The first one writes votes and log entries to disk.
    assert_eq!(urgent, ["chunked_wal_flu", "pando-lease", "pando-node"]);
    let child = cluster.row("/t/a").await.pid.unwrap();
    assert_eq!(name_and_nice(&format!("/proc/{child}")), Some(("sleep".into(), usual)));
}

fn name_and_nice(folder: &str) -> Option<(String, i32)> {
    let stat = std::fs::read_to_string(format!("{folder}/stat")).ok()?;
    let (name, rest) = stat.split_once('(')?.1.rsplit_once(')')?;
    Some((name.to_owned(), rest.split_whitespace().nth(16)?.parse().ok()?))
}
