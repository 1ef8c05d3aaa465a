//! Tests a real network partition, made with nft between three network namespaces.
//! In one test, the guard of the isolated node also hangs.
//!
//! A store outside the cluster checks the fencing tokens of the writes that it gets.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pando_protocol::view::{NodeState, State, TreeRow, Verdict};
use pando_tests::cluster::{Cluster, Options, SOON, Timers, send};
use pando_tests::lifetimes::{lives, overlap};
use pando_tests::network::{create_namespaces, cut_off, heal, in_own_network};
use pando_tests::wait::{wait_until, wait_until_blocking};
use rustix::process::Signal;

/// Three times the shipped lease, so that a busy machine has time to renew it after a short partition.
const LEASE: Duration = Duration::from_secs(6);
/// How long the short partition lasts, in milliseconds. The simulator heals partitions later in their lease.
const SHORT_PARTITION: u64 = 2_000;

#[test]
fn a_partition_moves_an_exclusive_child_once_and_a_short_one_moves_nothing() {
    in_own_network(partition_and_heal());
}

#[test]
fn a_node_that_is_cut_off_kills_its_children_before_the_lease_ends_if_its_guard_hangs() {
    in_own_network(guard_hangs_in_partition());
}

#[test]
fn a_kept_child_runs_through_a_partition_as_the_same_incarnation() {
    in_own_network(keep_in_partition());
}

async fn separate_nodes() -> Cluster {
    Cluster::with(Options {
        timers: Timers::Lease(LEASE),
        ..create_namespaces(3, 0)
    })
    .await
}

async fn partition_and_heal() {
    let cluster = separate_nodes().await;
    let store = Store::start(cluster.folder());
    let beats = cluster.folder().join("beats");
    let (witness, file, at) = (env!("CARGO_BIN_EXE_witness"), beats.display(), &store.address);
    let spec = format!(
        "name = \"t\"\n[[children]]\nid = \"only\"\ncommand = [\"{witness}\", \"{file}\", \"--helper\", \"--store\", \"{at}\"]\n"
    );
    cluster.apply(&spec).await;
    cluster.whole("/t").await;
    let first = cluster.row("/t/only").await;
    let last_beat = async || lives(&beats).into_values().map(|life| life.last).max().unwrap_or(0);

    // Healed before the lease ends: the original goes on, and nothing starts.
    let home = first.node.clone().expect("it runs").to_string();
    cut_off(&home);
    let began = now();
    wait_until(
        "the end of the partition",
        SOON,
        async || now() - began,
        |passed| *passed >= SHORT_PARTITION,
    )
    .await;
    heal(&home);
    println!("healed {} ms after the cut", now() - began);
    let seen = last_beat().await;
    let long_after = seen + u64::try_from(LEASE.as_millis()).expect("a small number");
    wait_until("a lease of beats", SOON, last_beat, |last| *last > long_after).await;
    let still = cluster.row("/t/only").await;
    assert_eq!(
        (still.incarnation, still.restarts),
        (first.incarnation, 0),
        "a short partition ends nothing"
    );
    assert_eq!(lives(&beats).len(), 1, "and starts nothing");

    // Cut off for good: the isolated node stops it within the lease, and only then does another start it.
    let home = still.node.clone().expect("it runs").to_string();
    let old = still.incarnation.expect("it runs");
    cut_off(&home);
    let cut = now();
    let moved = |row: &TreeRow| row.state == State::Running && row.incarnation > still.incarnation;
    let new = wait_until(
        "the child elsewhere",
        SOON,
        async || cluster.row("/t/only").await,
        moved,
    )
    .await;
    assert_ne!(new.node.as_ref().map(ToString::to_string), Some(home.clone()));
    let moved_at = now();
    let begins = |last: &u64| *last > moved_at + 1_000;
    wait_until("beats of the new incarnation", SOON, last_beat, begins).await;
    let seen = lives(&beats);
    let (ended, began) = (seen[&old.0].last, seen[&new.incarnation.expect("it runs").0].first);
    println!(
        "cut at 0, the last beat of the old one at {} ms, the first of the new one at {} ms",
        ended - cut,
        began - cut
    );
    assert!(
        ended <= cut + u64::try_from(LEASE.as_millis()).expect("a small number"),
        "it stopped by the end of its lease"
    );
    assert_eq!(overlap(&seen), None, "{seen:#?}");

    // Healed: one copy, and a late write of the old one is refused by whoever checks the token. Both were known to the store by
    // what they wrote themselves.
    let new_token = new.incarnation.expect("it runs").0;
    let took = |token: u64| format!("{token} ok");
    let log = async || store.log();
    let both = |lines: &Vec<String>| [took(old.0), took(new_token)].iter().all(|line| lines.contains(line));
    let lines = wait_until("the store to have taken writes of both", SOON, log, both).await;
    let last_of_old = lines.iter().rposition(|line| *line == took(old.0));
    let first_of_new = lines.iter().position(|line| *line == took(new_token));
    assert!(
        last_of_old < first_of_new,
        "nothing of the old one was taken once the new one was known: {lines:?}"
    );
    heal(&home);
    cluster.all_up().await;
    assert!(
        store.write(old.0).starts_with("refused"),
        "the old incarnation's late write"
    );
    assert!(
        store
            .log()
            .iter()
            .any(|line| line.starts_with(&format!("{} refused", old.0)))
    );
    let settled = last_beat().await + 1_000;
    wait_until("a second of beats", SOON, last_beat, |last| *last > settled).await;
    let seen = lives(&beats);
    assert_eq!(
        (seen.len(), overlap(&seen)),
        (2, None),
        "one copy after healing: {seen:#?}"
    );
    let row = cluster.row("/t/only").await;
    assert_eq!((row.incarnation, row.restarts), (new.incarnation, 0));
    assert!(
        cluster
            .history("/t/only")
            .await
            .iter()
            .all(|entry| entry.cause.message.contains("silent beyond its lease"))
    );
}

async fn guard_hangs_in_partition() {
    let mut cluster = separate_nodes().await;
    let beats = cluster.folder().join("beats");
    let (witness, file) = (env!("CARGO_BIN_EXE_witness"), beats.display());
    let child = format!("[[children]]\nid = \"only\"\ncommand = [\"{witness}\", \"{file}\", \"--helper\"]\n");
    cluster.apply(&format!("name = \"t\"\n{child}")).await;
    cluster.whole("/t").await;
    let first = cluster.row("/t/only").await;
    let home = first.node.clone().expect("it runs").to_string();
    let guard = cluster.node(&home).guard();
    let last_beat = async || lives(&beats).into_values().map(|life| life.last).max().unwrap_or(0);

    cut_off(&home);
    let cut = now();
    wait_until(
        "the partition to be on",
        SOON,
        async || now() - cut,
        |passed| *passed >= 100,
    )
    .await;
    send(guard, Signal::STOP);
    let moved = |row: &TreeRow| row.state == State::Running && row.incarnation > first.incarnation;
    let new = wait_until(
        "the child elsewhere",
        SOON,
        async || cluster.row("/t/only").await,
        moved,
    )
    .await;
    let long_after = now() + 1_000;
    wait_until("beats of the new incarnation", SOON, last_beat, |last| {
        *last > long_after
    })
    .await;
    let seen = lives(&beats);
    let (old, new) = (first.incarnation.expect("it ran"), new.incarnation.expect("it runs"));
    let (ended, began) = (seen[&old.0].last, seen[&new.0].first);
    println!(
        "cut at 0, the last beat of the old one at {} ms, the first of the new one at {} ms",
        ended - cut,
        began - cut
    );
    assert!(
        ended <= cut + u64::try_from(LEASE.as_millis()).expect("a small number"),
        "it stopped within its lease"
    );
    assert_eq!(overlap(&seen), None, "{seen:#?}");

    send(guard, Signal::CONT);
    heal(&home);
    cluster.all_up().await;
    let row = cluster.row("/t/only").await;
    assert_eq!(
        (row.incarnation, row.restarts),
        (Some(new), 0),
        "nobody pays, and nothing moves back"
    );
}

async fn keep_in_partition() {
    let cluster = separate_nodes().await;
    let beats = cluster.folder().join("beats");
    let (witness, file) = (env!("CARGO_BIN_EXE_witness"), beats.display());
    // The fourth stands where the first does: all have room, and the names decide.
    let others = ["a", "b", "c"]
        .map(|id| format!("[[children]]\nid = \"{id}\"\ncommand = [\"sleep\", \"1000\"]\n"))
        .concat();
    let kept = format!("[[children]]\nid = \"kept\"\ncommand = [\"{witness}\", \"{file}\", \"--helper\"]\n");
    cluster
        .apply(&format!("name = \"t\"\n{kept}on_disconnect = \"keep\"\n{others}"))
        .await;
    cluster.whole("/t").await;
    let first = cluster.row("/t/kept").await;
    let home = first.node.clone().expect("it runs");
    let beside = cluster.row("/t/c").await;
    assert_eq!(beside.node.as_ref(), Some(&home), "one that is not kept runs beside it");
    let last_beat = async || lives(&beats).into_values().map(|life| life.last).max().unwrap_or(0);

    cut_off(home.as_str());
    let cut = now();
    let moved = |row: &TreeRow| row.state == State::Running && row.incarnation > beside.incarnation;
    wait_until(
        "the child beside it elsewhere",
        SOON,
        async || cluster.row("/t/c").await,
        moved,
    )
    .await;
    let row = cluster.row("/t/kept").await;
    assert_eq!(
        (row.state, row.verdict, row.incarnation),
        (State::Unreachable, Verdict::Unreachable, first.incarnation)
    );
    let states = cluster
        .node_rows()
        .await
        .into_iter()
        .find(|row| row.name == home)
        .expect("it is known");
    assert_eq!(states.state, NodeState::Unreachable);
    let long_after = cut + 2 * u64::try_from(LEASE.as_millis()).expect("a small number");
    wait_until("beats through two leases", SOON, last_beat, |last| *last > long_after).await;

    heal(home.as_str());
    let back = |row: &TreeRow| row.state == State::Running;
    let row = wait_until("it is back", SOON, async || cluster.row("/t/kept").await, back).await;
    assert_eq!(
        (row.incarnation, row.pid, row.restarts),
        (first.incarnation, first.pid, 0),
        "the same goes on"
    );
    cluster.whole("/t").await;
    let settled = last_beat().await + 1_000;
    wait_until("a second of beats", SOON, last_beat, |last| *last > settled).await;
    assert_eq!(lives(&beats).len(), 1, "nothing was started in its place");
    assert!(cluster.history("/t/kept").await.is_empty(), "and nothing ended");
    assert!(cluster.cli(&["stop", "/t/kept"]).status.success());
    let stopped = |row: &TreeRow| row.state == State::Stopped;
    wait_until(
        "it is a child like any other",
        SOON,
        async || cluster.row("/t/kept").await,
        stopped,
    )
    .await;
}

fn now() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("a clock after 1970");
    u64::try_from(since.as_millis()).expect("a time that fits")
}

/// The store outside the cluster, a process of its own.
struct Store {
    process: Child,
    address: String,
    file: PathBuf,
}

impl Store {
    fn start(folder: &Path) -> Self {
        let file = folder.join("store");
        let process = Command::new(env!("CARGO_BIN_EXE_store"))
            .arg("10.78.0.254:0")
            .arg(&file)
            .spawn()
            .expect("the store");
        let look = || fs::read_to_string(&file).unwrap_or_default();
        let address = wait_until_blocking("the store's address", SOON, look, |text| text.contains(':'));
        Self {
            process,
            address,
            file: folder.join("store.log"),
        }
    }

    /// What it answered so far: the token of each write, and the answer.
    fn log(&self) -> Vec<String> {
        fs::read_to_string(&self.file)
            .unwrap_or_default()
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// What it answers to a write with this token.
    fn write(&self, token: u64) -> String {
        let mut stream = TcpStream::connect(&self.address).expect("the store");
        stream.write_all(format!("{token}\n").as_bytes()).expect("a write");
        let mut answer = String::new();
        BufReader::new(stream).read_line(&mut answer).expect("an answer");
        answer
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
    }
}
