//! Tests that nodes recover their state after a restart: alone, all at once, or with a torn end of the log.

use std::fs;
use std::path::{Path, PathBuf};

use pando_node_consensus::storage::log::{LogOptions, LogStore};
use pando_protocol::view::State;
use pando_tests::cluster::{Cluster, Options, SOON};
use pando_tests::wait::wait_until;

const TREE: &str = r#"
name = "t"
[[children]]
id = "a"
command = ["sleep", "1000"]
[[children]]
id = "b"
command = ["sleep", "1000"]
"#;

/// The files with records, the oldest first.
fn log_files(log: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(log).expect("the log").flatten().map(|entry| entry.path());
    let mut files: Vec<_> = entries
        .filter(|path| path.extension().is_some_and(|kind| kind == "wal"))
        .collect();
    files.sort();
    files
}

/// The length of a log file without the zeros at its end.
fn used(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_raft_log_file_is_preallocated() {
    let mut cluster = Cluster::with(Options {
        voters: 1,
        ..Options::default()
    })
    .await;
    cluster.bring_up(TREE).await;
    let newest = log_files(&cluster.node("n1").data().join("log"))
        .pop()
        .expect("a file of the log");
    let bytes = fs::read(newest).expect("its bytes");
    assert!(bytes.len() - used(&bytes) > 4_096);
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_are_killed_at_once_and_the_tree_comes_back_with_its_history() {
    let mut cluster = Cluster::start().await;
    cluster.apply(TREE).await;
    cluster.whole("/t").await;
    assert!(cluster.cli(&["kill", "/t/a"]).status.success());
    wait_until(
        "a crash in the state",
        SOON,
        async || cluster.row("/t/a").await.restarts,
        |restarts| *restarts == 1,
    )
    .await;
    let before = cluster.row("/t/a").await;
    cluster.nodes().for_each(pando_tests::cluster::NodeProcess::kill);
    cluster.nodes().for_each(pando_tests::cluster::NodeProcess::start);
    cluster.all_up().await;
    let back =
        |row: &pando_protocol::view::TreeRow| row.state == State::Running && row.incarnation > before.incarnation;
    let after = wait_until(
        "the tree to come back",
        SOON * 2,
        async || cluster.row("/t/a").await,
        back,
    )
    .await;
    assert_eq!(
        after.restarts, 1,
        "the restart of all nodes is free, and the crash before it is remembered"
    );
    let history = cluster.history("/t/a").await;
    assert!(
        history
            .iter()
            .any(|entry| entry.cause.signal.as_deref() == Some("SIGKILL") && entry.charged),
        "{history:#?}"
    );
    cluster.whole("/t").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_gets_sigterm_leaves_cleanly_and_no_restart_is_charged() {
    let mut cluster = Cluster::start().await;
    cluster.apply(TREE).await;
    cluster.whole("/t").await;
    let home = cluster.row("/t/a").await.node.expect("it runs").to_string();
    cluster.node(&home).terminate();
    let status = cluster.node(&home).ended(SOON * 2);
    assert!(status.success(), "{status}");
    cluster.whole("/t").await;
    let rows = cluster.tree().await;
    assert!(rows.iter().all(|row| row.restarts == 0), "{rows:#?}");
    let node = cluster
        .node_rows()
        .await
        .into_iter()
        .find(|row| row.name.as_str() == home)
        .expect("the node");
    assert_eq!((node.losses, node.session), (0, None), "it left, it was not lost");
    let history = cluster.history("/t/a").await;
    assert!(
        history.iter().any(|entry| entry.cause.message.contains("shutdown")),
        "{history:#?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_torn_end_of_a_log_is_cut_and_the_node_catches_up() {
    let mut cluster = Cluster::start().await;
    cluster.apply(TREE).await;
    cluster.whole("/t").await;
    let leader = cluster.leader().await;
    let follower = ["n1", "n2", "n3"]
        .into_iter()
        .find(|name| *name != leader)
        .expect("a follower")
        .to_owned();
    cluster.node(&follower).kill();
    cluster.node(&follower).wait_for_guard();
    let log = cluster.node(&follower).data().join("log");
    let newest = log_files(&log).pop().expect("a file of the log");
    let opened = LogStore::open(&log, &LogOptions::default()).expect("a whole log");
    let end = opened
        .extent()
        .await
        .expect("its files")
        .files
        .pop()
        .expect("a file")
        .bytes;
    drop(opened);
    // A crash leaves the start of one more record.
    let mut bytes = fs::read(&newest).expect("its bytes");
    bytes.truncate(end as usize);
    bytes.extend_from_within(..10);
    fs::write(&newest, bytes).expect("a torn end");
    cluster.node(&follower).start();
    cluster.all_up().await;
    let lag = async || {
        let voters = cluster.status().await.voters;
        voters
            .into_iter()
            .find(|voter| voter.name.as_str() == follower)
            .and_then(|voter| voter.lag)
    };
    wait_until("the follower to catch up", SOON, lag, |lag| *lag == Some(0)).await;
    let log = fs::read_to_string(cluster.node(&follower).log()).expect("its log");
    let said = log
        .lines()
        .find(|line| line.contains("the log ended inside a record"))
        .unwrap_or_default();
    for needed in [
        newest.to_str().unwrap_or_default(),
        "that end was cut",
        "there is nothing to do",
    ] {
        assert!(said.contains(needed), "no {needed:?} in: {said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_damaged_list_of_members_reports_it_and_gets_the_list_from_the_leader() {
    let mut cluster = Cluster::start().await;
    let file = cluster.node("n2").data().join("members");
    let written = async || fs::read(&file).unwrap_or_default();
    let good = wait_until("the list of members", SOON, written, |bytes| !bytes.is_empty()).await;
    let mut flipped = good.clone();
    *flipped.get_mut(2).expect("bytes") ^= 0x40;
    for (harm, bytes) in [
        ("a bit", flipped),
        ("half of it", good[..good.len() / 2].to_vec()),
        ("all of it", Vec::new()),
    ] {
        cluster.node("n2").kill();
        cluster.node("n2").wait_for_guard();
        fs::write(&file, bytes).expect("damage");
        let before = fs::metadata(cluster.node("n2").log()).expect("its log").len();
        cluster.node("n2").start();
        cluster.all_up().await;
        wait_until("the list as it was", SOON, written, |bytes| *bytes == good).await;
        let log = fs::read(cluster.node("n2").log()).expect("its log");
        let log = String::from_utf8_lossy(&log[usize::try_from(before).expect("its size")..]).into_owned();
        let said = log
            .lines()
            .find(|line| line.contains("the known members cannot be read"))
            .unwrap_or_default();
        let todo = "if none of those nodes is still a voter, restart this node with the current voters";
        for needed in [
            file.to_str().unwrap_or_default(),
            "using --voters until the leader sends the list",
            todo,
        ] {
            assert!(said.contains(needed), "{harm}: no {needed:?} in: {said}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_with_a_damaged_log_keeps_it_aside_and_a_problem_names_the_place() {
    let mut cluster = Cluster::start().await;
    cluster.apply(TREE).await;
    cluster.whole("/t").await;
    cluster.node("n2").kill();
    cluster.node("n2").wait_for_guard();
    let log = cluster.node("n2").data().join("log");
    let oldest = log_files(&log).into_iter().next().expect("a file of the log");
    let mut bytes = fs::read(&oldest).expect("its bytes");
    let middle = used(&bytes) / 2;
    bytes[middle] ^= 0x40;
    fs::write(&oldest, &bytes).expect("damage");
    cluster.node("n2").start();
    cluster
        .has_problem("voter_repaired", &format!("{} is damaged at byte ", oldest.display()))
        .await;
    let aside = log_files(&cluster.node("n2").data().join("damaged/1/log"));
    assert!(fs::read(&aside[0]).expect("its bytes") == bytes, "it was changed");
    cluster.whole("/t").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_keeps_running_if_its_own_log_cannot_be_written() {
    let mut cluster = Cluster::start().await;
    cluster.apply(TREE).await;
    cluster.whole("/t").await;
    let leader = cluster.leader().await;
    cluster.node(&leader).kill();
    cluster.node(&leader).wait_for_guard();
    // Standard error on a disk that is full: every line that it writes is refused.
    let log = cluster.node(&leader).log();
    fs::rename(&log, log.with_extension("before")).expect("its log aside");
    std::os::unix::fs::symlink("/dev/full", &log).expect("a disk without room");
    cluster.node(&leader).start();
    cluster.all_up().await;
    cluster.make_leader(&leader).await;
    cluster.whole("/t").await;
    assert!(cluster.node(&leader).is_running(), "it says nothing, and goes on");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_voter_forms_a_cluster_that_agents_can_join() {
    let mut cluster = Cluster::with(Options {
        voters: 1,
        agents: 2,
        ..Options::default()
    })
    .await;
    cluster.apply(TREE).await;
    cluster.whole("/t").await;
    let rows = cluster.node_rows().await;
    let roles: Vec<_> = rows.iter().map(|row| (row.name.as_str(), row.role)).collect();
    use pando_protocol::session::NodeRole::{Agent, Voter};
    assert_eq!(roles, [("n1", Voter), ("n2", Agent), ("n3", Agent)]);
    // An agent's api passes on what it is asked.
    let through_agent = cluster.client_of("n3");
    let call = pando_protocol::message::Call::Read {
        query: pando_protocol::message::Query::Nodes,
        freshness: pando_protocol::message::Freshness::Linearizable,
    };
    assert!(through_agent.call(call, SOON).await.is_ok());
    // The lone voter dies and comes back; agents' children live on where that takes less than a lease, or move.
    cluster.node("n1").kill();
    cluster.node("n1").start();
    cluster.all_up().await;
    cluster.whole("/t").await;
    assert!(cluster.tree().await.iter().all(|row| row.restarts == 0));
}
