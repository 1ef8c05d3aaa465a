//! Tests voters whose files are damaged, while they are stopped or while they run.

use std::fs;
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use pando_protocol::mail::NewMessage;
use pando_protocol::message::Change;
use pando_protocol::problem::Problem;
use pando_tests::cluster::{Cluster, Options, SOON, path, said};
use pando_tests::programs;
use pando_tests::wait::{pass, wait_until, wait_until_blocking};

use super::survivors::backup_of_folder;
use super::{kill, move_away, pando, start, wait_for_ids, wait_for_log, wait_for_voters, wait_until_up};
use crate::disks::stall_the_reading;

const ALL: [&str; 3] = ["n1", "n2", "n3"];
/// With `--log-size 1`, a message of this size fills a file of the log.
const LARGE: usize = 300_000;
/// The manual promises that a voter has recorded a message of this age.
const RECORDED: Duration = Duration::from_secs(3);

const SPEC: &str = r#"
name = "t"
[[children]]
id = "pool"
count = 1
command = ["true"]
place.require = ["no=where"]
mailbox = {}
"#;

async fn with_mailbox(voters: usize) -> Cluster {
    let flags = vec!["--log-size=1".into()];
    // The leader replaces a voter only after a lease.
    let timers = if voters == 1 {
        Options::default()
    } else {
        Options::short_lease()
    };
    let mut cluster = Cluster::with(Options {
        voters,
        flags,
        ..timers
    })
    .await;
    wait_for_ids(&mut cluster);
    cluster.apply(SPEC).await;
    cluster
}

/// The messages have sectors of zeros, like a tar file.
async fn send(cluster: &Cluster, count: usize, bytes: usize) {
    for _ in 0..count {
        let payload = [b"begin".as_slice(), &vec![0; bytes], b"the end"].concat();
        let send = Change::Send {
            to: path("/t/pool"),
            messages: vec![NewMessage::of(payload)],
            asks: None,
        };
        cluster.change(send).await.unwrap();
    }
}

/// Sends large messages until n1 has a snapshot, and its log no longer begins with the first entry.
async fn send_until_purged(cluster: &mut Cluster) -> usize {
    let data = cluster.node("n1").data();
    let first = log_files(&data).remove(0);
    send(cluster, 8, LARGE).await;
    wait_until_blocking("the purge", SOON, || first.exists(), |exists| !exists);
    8
}

#[track_caller]
fn assert_messages(cluster: &Cluster, count: usize) {
    let saved = pando(cluster, "cluster snapshot save count.backup");
    assert!(saved.contains(&format!(" {count} messages")), "{saved}");
}

fn log_files(data: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(data.join("log")).into_iter().flatten();
    let mut files = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    files.retain(|file| file.extension().is_some_and(|kind| kind == "wal"));
    files.sort();
    files
}

fn raft_files(data: &Path) -> Vec<Option<Vec<u8>>> {
    let others = ["node.id", "snapshot", "node.last"].map(|name| data.join(name));
    log_files(data)
        .into_iter()
        .chain(others)
        .map(|file| fs::read(file).ok())
        .collect()
}

/// Changes the newest file of the log. `harm` gets the offset of the end of the last message.
fn harm_end(data: &Path, harm: impl FnOnce(&mut Vec<u8>, usize)) {
    let file = log_files(data).pop().unwrap();
    let mut bytes = fs::read(&file).unwrap();
    let end = bytes.windows(7).rposition(|bytes| bytes == b"the end").unwrap();
    harm(&mut bytes, end);
    fs::write(file, bytes).unwrap();
}

fn flip_bit(file: &Path) {
    let file = fs::File::options().read(true).write(true).open(file).unwrap();
    let middle = file.metadata().unwrap().len() / 2;
    let mut byte = [0];
    file.read_exact_at(&mut byte, middle).unwrap();
    file.write_all_at(&[byte[0] ^ 1], middle).unwrap();
}

/// n3 misses messages, and the only other voter that returns is the damaged n2.
async fn damage_while_another_is_behind(first_bytes: usize, harm: fn(&Path)) {
    let mut cluster = with_mailbox(3).await;
    send(&cluster, 1, first_bytes).await;
    wait_for_voters(&cluster, &ALL);
    kill(&mut cluster, &["n3"]);
    send(&cluster, 9, 2_000).await;
    pass(RECORDED).await;
    kill(&mut cluster, &["n1", "n2"]);
    let data = cluster.node("n2").data();
    fs::write(data.join("work/rows"), "of a child").unwrap();
    harm(&data);
    let damaged = raft_files(&data);

    start(&mut cluster, &["n2", "n3"]);
    wait_for_log(&mut cluster, "n2", "pando-node backup --data");
    let status = || said(&cluster.cli(&["status", "--endpoints", cluster.address("n3")])).1;
    wait_until_blocking("the problem", SOON, status, |text| {
        text.contains("n2 has a damaged file")
    });
    assert!(raft_files(&data) == damaged);

    start(&mut cluster, &["n1"]);
    cluster.has_problem("voter_repaired", data.to_str().unwrap()).await;
    wait_for_voters(&cluster, &ALL);
    assert!(raft_files(&data.join("damaged/1")) == damaged && data.join("work/rows").exists());
    kill(&mut cluster, &["n1"]);
    assert_messages(&cluster, 10);

    fs::remove_dir_all(data.join("damaged")).unwrap();
    let has_ended = |all: &Vec<Problem>| {
        all.iter()
            .all(|one| one.kind != "voter_repaired" && one.kind != "voter_damaged")
    };
    wait_until(
        "the end of the problem",
        SOON,
        async || cluster.problems().await,
        has_ended,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_log_loses_no_message() {
    damage_while_another_is_behind(1, |data| fs::remove_dir_all(data.join("log")).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_zeroed_block_loses_no_message() {
    damage_while_another_is_behind(1, |data| {
        harm_end(data, |bytes, end| bytes[end / 4096 * 4096..].fill(0));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes; `.ci/long disks` runs it"]
async fn other_kinds_of_damage_lose_no_message() {
    damage_while_another_is_behind(1, |data| harm_end(data, |bytes, _| bytes.clear())).await;
    damage_while_another_is_behind(LARGE, |data| fs::remove_file(&log_files(data)[1]).unwrap()).await;
    damage_while_another_is_behind(1, |data| harm_end(data, |bytes, end| bytes.truncate(end - 3_000))).await;
    damage_while_another_is_behind(1, |data| harm_end(data, |bytes, end| bytes[end] ^= 1)).await;
    damage_while_another_is_behind(1, |data| flip_bit(&data.join("node.id"))).await;
    damage_while_another_is_behind(1, |data| fs::remove_file(data.join("node.id")).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_replaces_a_snapshot_that_a_healing_voter_refuses() {
    let mut cluster = with_mailbox(3).await;
    let sent = send_until_purged(&mut cluster).await;
    cluster.make_leader("n1").await;
    kill(&mut cluster, &["n3"]);
    fs::write(cluster.node("n3").data().join("snapshot"), "not a snapshot").unwrap();
    start(&mut cluster, &["n3"]);
    cluster
        .has_problem("voter_repaired", "n3/data/snapshot is damaged")
        .await;
    wait_for_voters(&cluster, &ALL);

    // No snapshot is due any more, so none replaces the bad one by chance.
    kill(&mut cluster, &["n3"]);
    move_away(&mut cluster, "n3");
    cluster.make_leader("n1").await;
    flip_bit(&cluster.node("n1").data().join("snapshot"));
    start(&mut cluster, &["n3"]);
    cluster
        .has_problem("voter_repaired", "n1/data/snapshot is damaged")
        .await;
    wait_for_voters(&cluster, &ALL);
    assert_messages(&cluster, sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_voter_repairs_its_files_from_memory() {
    let mut cluster = with_mailbox(1).await;
    let data = cluster.node("n1").data();
    let mut sent = 1;
    send(&cluster, 1, 10).await;
    for name in ["log", "snapshot", "node.id"] {
        fs::rename(data.join(name), cluster.folder().join(name)).unwrap();
        send(&cluster, 1, 10).await;
        sent += 1;
        cluster.has_problem("voter_repaired", &format!("data/{name}")).await;
    }
    kill(&mut cluster, &["n1"]);
    start_with_pending_upgrade(&mut cluster);
    assert_messages(&cluster, sent);

    // Only a reading finds these bits, and both an upgrade and a stop begin with one.
    flip_bit(&data.join("snapshot"));
    let said = cluster.done(&["node", "upgrade", "n1"]);
    assert!(!said.contains("already runs"), "{said}");
    send(&cluster, 1, 10).await;
    harm_end(&data, |bytes, end| bytes[end] ^= 1);
    cluster.node("n1").terminate();
    cluster.node("n1").wait_for_end();
    start(&mut cluster, &["n1"]);
    assert_messages(&cluster, sent + 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for the 30 s that an upgrade gives the reading; `.ci/long` runs it"]
async fn the_only_voter_refuses_an_upgrade_in_place_until_it_has_read_its_files() {
    let mut cluster = with_mailbox(1).await;
    kill(&mut cluster, &["n1"]);
    start_with_pending_upgrade(&mut cluster);
    stall_the_reading(&mut cluster);
    let (code, text) = said(&cluster.cli(&["node", "upgrade", "n1"]));
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("has not read its Raft state"), "{text}");
    send(&cluster, 1, 10).await;
}

/// Starts n1 with another build, and then installs the usual one. An upgrade to the running build would do nothing.
fn start_with_pending_upgrade(cluster: &mut Cluster) {
    let link = cluster.folder().join("pando-node");
    symlink(env!("CARGO_BIN_EXE_other-node"), &link).unwrap();
    cluster.node("n1").set_program(link.clone());
    start(cluster, &["n1"]);
    wait_until_up(cluster, &["n1"]);
    fs::remove_file(&link).unwrap();
    symlink(programs::folder().join("pando-node").canonicalize().unwrap(), &link).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_voter_starts_if_a_snapshot_covers_its_log_damage_and_else_can_back_up_the_intact_part() {
    let mut cluster = with_mailbox(1).await;
    let data = cluster.node("n1").data();
    send(&cluster, 4, LARGE).await;
    wait_until_blocking("a snapshot", SOON, || data.join("snapshot").exists(), |exists| *exists);
    kill(&mut cluster, &["n1"]);
    flip_bit(&log_files(&data)[0]);
    let (code, text) = backup_of_folder(&data, &cluster.folder().join("whole.backup"));
    assert!(code == Some(0) && text.contains("the snapshot covers"), "{text}");
    start(&mut cluster, &["n1"]);
    assert_messages(&cluster, 4);
    cluster.has_problem("voter_repaired", ".wal is damaged").await;

    // A clean stop records even the newest entry.
    send(&cluster, 2, 10).await;
    cluster.node("n1").terminate();
    cluster.node("n1").wait_for_end();
    harm_end(&data, Vec::truncate);
    let damaged = raft_files(&data);
    start(&mut cluster, &["n1"]);
    assert_eq!(cluster.node("n1").ended(SOON).code(), Some(70));
    wait_for_log(&mut cluster, "n1", "No other voter has the data");
    assert!(raft_files(&data) == damaged);

    flip_bit(&data.join("node.id"));
    let (code, text) = backup_of_folder(&data, &cluster.folder().join("whole.backup"));
    assert!(code == Some(1) && text.contains("choose another name"), "{text}");
    let (code, text) = backup_of_folder(&data, &cluster.folder().join("rest.backup"));
    assert!(code == Some(1) && text.contains("this backup is incomplete"), "{text}");
    move_away(&mut cluster, "n1");
    start(&mut cluster, &["n1"]);
    pando(&cluster, "cluster snapshot restore rest.backup");
    assert_messages(&cluster, 5);
}
