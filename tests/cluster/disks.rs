//! Tests real nodes with full disks. They report the fault, the others go on, and no acknowledged write is lost.
//!
//! ```text
//!   test ── namespace of mounts ─┬─ n1 … its data folder: a disk of some MiB, filled and freed by the test
//!                                └─ …
//! ```
//!
//! Each test runs itself again in a namespace of mounts that it makes (and of users where it is not root), so that nothing of the
//! machine is touched and everything is gone when it ends. They need `unshare` and `mount`.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path as FilePath;
use std::time::Duration;

use pando_client::{Client, ClientError};
use pando_protocol::message::{Call, Change, Found, Freshness, Query, Reply};
use pando_protocol::problem::Problem;
use pando_tests::cluster::{Cluster, Options, SOON};
use pando_tests::disk::PAGE;
use pando_tests::namespace;
use pando_tests::rules::specs::spec_of;
use pando_tests::wait::{wait_until, wait_until_blocking};

/// Far more than a test writes.
pub const DISK: u64 = 32 << 20;
/// The bytes of a child in a large spec.
const HEAVY: usize = 60_000;

/// How long it is tried to have a write acknowledged that must not be.
const PATIENCE: Duration = Duration::from_secs(5);

pub const TREE: &str = r#"
name = "t"
[[children]]
id = "a"
command = ["sleep", "1000"]
[[children]]
id = "b"
command = ["sleep", "1000"]
[[children]]
id = "c"
command = ["sleep", "1000"]
"#;

#[test]
fn a_follower_with_a_full_disk_keeps_its_children_restarts_and_recovers() {
    in_namespace(full_disk(false));
}

#[test]
fn a_leader_whose_disk_is_full_says_so_and_another_one_leads() {
    in_namespace(full_disk(true));
}

#[test]
fn a_write_that_only_one_of_three_disks_can_store_is_not_acknowledged() {
    in_namespace(one_disk_of_three());
}

#[test]
fn a_snapshot_that_finds_no_room_is_written_later() {
    in_namespace(no_room_for_its_snapshot());
}

#[test]
#[ignore = "takes much processor time; `.ci/long` runs it"]
fn a_voter_without_room_for_a_snapshot_reports_that_and_installs_it_later() {
    in_namespace(no_room_for_the_leaders_snapshot());
}

#[test]
fn a_node_that_starts_on_a_full_disk_reports_that_for_every_file() {
    in_namespace(full_from_the_beginning());
}

#[test]
fn a_child_keeps_running_if_its_log_does_not_fit_and_the_lost_lines_are_reported() {
    in_namespace(no_room_for_lines());
}

#[test]
fn the_only_voter_loses_nothing_if_its_log_is_deleted_on_a_full_disk() {
    in_namespace(async {
        for has_reserve in [true, false] {
            deleted_log(has_reserve).await;
        }
    });
}

#[test]
fn the_only_voter_that_stops_saves_its_state_in_the_space_of_its_deleted_log() {
    in_namespace(async {
        for has_waiting_write in [false, true] {
            stop_after_deleted_log(has_waiting_write).await;
        }
    });
}

#[test]
fn the_only_voter_that_stops_puts_back_its_deleted_snapshot_while_a_write_waits_for_room() {
    in_namespace(async {
        let (mut cluster, written) = only_voter_with_snapshot_and_waiting_write().await;
        fs::remove_file(cluster.node("n1").data().join("snapshot")).unwrap();
        stop_and_expect(cluster, &written).await;
    });
}

#[test]
fn the_only_voter_that_stops_puts_back_its_deleted_snapshot_although_its_log_is_damaged() {
    in_namespace(async {
        let (mut cluster, _) = only_voter_with_snapshot_and_waiting_write().await;
        let data = cluster.node("n1").data();
        let snapshot = fs::read(data.join("snapshot")).unwrap();
        fs::remove_file(data.join("snapshot")).unwrap();
        let files = names(&data.join("log"));
        let oldest = files.iter().find(|name| name.ends_with(".wal")).unwrap();
        let file = fs::File::options().write(true).open(data.join("log").join(oldest));
        file.unwrap().write_all_at(b"damage", 1_000).unwrap();
        stop_until_it_waits(&mut cluster);
        let is_back = || data.join("snapshot").exists();
        wait_until_blocking("the snapshot", SOON, is_back, |exists| *exists);
        insist_on_the_stop(&mut cluster);
        assert!(fs::read(data.join("snapshot")).unwrap() == snapshot);
    });
}

#[test]
fn one_of_two_voters_that_stops_reports_its_deleted_log_while_a_write_waits_for_room() {
    in_namespace(stop_one_of_two_after_deleted_log());
}

#[test]
fn the_only_voter_may_use_the_reserved_disk_space_to_save_its_state_at_shutdown() {
    in_namespace(async {
        let (mut cluster, written) = only_voter_without_room().await;
        let data = cluster.node("n1").data();
        fs::rename(data.join("log"), data.join("moved")).unwrap();
        // The state fits, but leaves less than the 160 KiB that a snapshot usually leaves on this disk.
        cluster.disk("n1").fill_but(36 * PAGE);
        stop_and_expect(cluster, &written).await;
    });
}

#[test]
fn the_only_voter_that_stops_with_a_failed_repair_does_not_exit_with_0() {
    in_namespace(async {
        let (mut cluster, _) = only_voter_without_room().await;
        let data = cluster.node("n1").data();
        // A log that is only moved frees no space.
        fs::rename(data.join("log"), data.join("moved")).unwrap();
        stop_until_it_waits(&mut cluster);
        insist_on_the_stop(&mut cluster);
        let said = cluster.node("n1").log_tail(50);
        assert!(
            said.contains("has stopped with damaged files") && said.contains("No space left"),
            "{said}"
        );
    });
}

#[test]
fn the_only_voter_that_stops_waits_for_room_to_save_its_state() {
    in_namespace(async {
        for has_waiting_write in [false, true] {
            let (mut cluster, written) = only_voter_without_room().await;
            if has_waiting_write {
                write_until_refused(&cluster).await;
            }
            let data = cluster.node("n1").data();
            fs::rename(data.join("log"), data.join("moved")).unwrap();
            cluster.node("n1").terminate();
            // A repair that fails for another reason is given up after 8 s.
            tokio::time::sleep(Duration::from_secs(12)).await;
            assert!(cluster.node("n1").is_running(), "{}", cluster.node("n1").log_tail(50));
            cluster.disk("n1").free();
            expect_clean_end(&mut cluster);
            start_and_expect(cluster, &written).await;
        }
    });
}

#[test]
fn the_only_voter_that_stops_waits_for_a_slow_reading_of_its_files() {
    in_namespace(async {
        let mut cluster = only_voter(&[]).await;
        stall_the_reading(&mut cluster);
        cluster.node("n1").terminate();
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert!(cluster.node("n1").is_running(), "{}", cluster.node("n1").log_tail(50));
        insist_on_the_stop(&mut cluster);
        let said = cluster.node("n1").log_tail(50);
        assert!(said.contains("has stopped before it has checked its files"), "{said}");
    });
}

/// Runs the calling test again in a namespace of mounts, and there what it does.
pub fn in_namespace(test: impl Future<Output = ()>) {
    if !namespace::is_inside() {
        return namespace::run_again(&["--mount"]);
    }
    tokio::runtime::Runtime::new().expect("a runtime").block_on(test);
}

/// Three voters, each with a disk of its own, and these flags.
pub async fn three_disks(flags: &[&str]) -> Cluster {
    let flags = flags.iter().map(ToString::to_string).collect();
    Cluster::with(Options {
        disk: |_| Some(DISK),
        flags,
        ..Options::default()
    })
    .await
}

async fn full_disk(of_the_leader: bool) {
    let mut cluster = three_disks(&[]).await;
    cluster.apply(TREE).await;
    cluster.whole("/t").await;
    let leader = cluster.leader().await;
    let full = if of_the_leader {
        leader
    } else {
        others(&leader)[0].clone()
    };
    let children = cluster.children(&full);
    assert!(!children.is_empty(), "nothing runs on {full}");
    let mut written = Written::default();
    written.take(&cluster, 10).await;

    cluster.disk(&full).fill();
    cluster
        .has_problem("disk_full", &format!("the disk of {full} is full"))
        .await;
    wait_until(
        "another leader",
        SOON,
        async || cluster.leader().await,
        |leader| *leader != full,
    )
    .await;
    written.take(&cluster, 10).await;
    written.are_known_to(&cluster, &full).await;
    cluster.bring_up(&TREE.replace("name = \"t\"", "name = \"u\"")).await;
    assert_eq!(cluster.children(&full), children);

    cluster.node(&full).kill();
    cluster.node(&full).wait_for_guard();
    cluster.disk(&full).fill();
    cluster.node(&full).start();
    cluster.all_up().await;
    written.take(&cluster, 1).await;
    written.are_known_to(&cluster, &full).await;

    cluster.disk(&full).free();
    let has_room = |all: &Vec<Problem>| all.iter().all(|one| !one.kind.starts_with("disk"));
    wait_until(
        "the problem to end",
        SOON * 2,
        async || cluster.problems().await,
        has_room,
    )
    .await;
    // It counts: without another one the next write needs its disk, and what it has is all there is of a majority.
    let gone = others(&full)[0].clone();
    cluster.node(&gone).kill();
    written.take(&cluster, 1).await;
    cluster.whole("/t").await;
    written.are_confirmed(&cluster).await;
}

/// A cluster of one voter, whose log has made its reserve.
async fn only_voter(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::with(Options {
        voters: 1,
        flags: flags.iter().map(ToString::to_string).collect(),
        disk: |_| Some(DISK),
        ..Options::default()
    })
    .await;
    let last_piece = cluster.node("n1").data().join("reserve/log-7");
    wait_until_blocking("the reserve", SOON, || last_piece.exists(), |exists| *exists);
    cluster
}

/// The only voter has a full disk and no reserve. Its log has allocated 2 MiB, which is far more than its state.
async fn only_voter_without_room() -> (Cluster, Written) {
    let mut cluster = only_voter(&["--log-size", "64"]).await;
    let mut written = Written::default();
    written.take(&cluster, 3).await;
    let data = cluster.node("n1").data();
    cluster.disk("n1").fill();
    fs::rename(data.join("reserve"), data.join("other")).unwrap();
    (cluster, written)
}

/// Leaves a write that waits for room. The same spec makes the log grow, but not the state.
async fn write_until_refused(cluster: &Cluster) {
    let spec = spec("large", 5, HEAVY, "");
    for _ in 0..24 {
        if apply(cluster.client(), &spec, PATIENCE).await.is_err() {
            return;
        }
    }
    panic!("the log still has room");
}

async fn only_voter_with_snapshot_and_waiting_write() -> (Cluster, Written) {
    let mut cluster = only_voter(&["--log-size", "1"]).await;
    let data = cluster.node("n1").data();
    let mut written = Written::default();
    written.take(&cluster, 3).await;
    let first_files = names(&data.join("log"));
    let large = spec("large", 5, HEAVY, "");
    let has_purged = async || {
        apply(cluster.client(), &large, SOON).await.unwrap();
        !first_files.iter().all(|name| data.join("log").join(name).exists())
    };
    wait_until("a purge of the log", SOON, has_purged, |has| *has).await;
    // The state outgrows the snapshot, so only the old snapshot fits into the space of the deleted one.
    written.apply(&cluster, "more", 1, HEAVY, "").await;
    // A node that starts opens its snapshot only for reading.
    cluster.node("n1").terminate();
    cluster.node("n1").wait_for_end();
    cluster.node("n1").start();
    cluster.all_up().await;
    cluster.disk("n1").fill();
    fs::rename(data.join("reserve"), data.join("other")).unwrap();
    write_until_refused(&cluster).await;
    (cluster, written)
}

async fn stop_one_of_two_after_deleted_log() {
    let mut cluster = three_disks(&[]).await;
    cluster.done(&["cluster", "members", "remove", "n3"]);
    let data = cluster.node("n1").data();
    let has_reserve = || data.join("reserve/log-7").exists();
    wait_until_blocking("the reserve", SOON, has_reserve, |exists| *exists);
    cluster.disk("n1").fill();
    fs::rename(data.join("reserve"), data.join("other")).unwrap();
    write_until_refused(&cluster).await;
    fs::remove_dir_all(data.join("log")).unwrap();
    cluster.node("n1").terminate();
    assert_eq!(cluster.node("n1").ended(SOON).code(), Some(70));
    let said = cluster.node("n1").log_tail(50);
    assert!(said.contains("has stopped with damaged files"), "{said}");
}

async fn stop_after_deleted_log(has_waiting_write: bool) {
    let (mut cluster, written) = only_voter_without_room().await;
    if has_waiting_write {
        write_until_refused(&cluster).await;
    }
    fs::remove_dir_all(cluster.node("n1").data().join("log")).unwrap();
    if !has_waiting_write {
        cluster.has_problem("voter_damaged", "cannot repair").await;
    }
    stop_and_expect(cluster, &written).await;
}

/// Replaces a file of the voter with a named pipe, whose reading lasts until somebody writes to it.
pub fn stall_the_reading(cluster: &mut Cluster) {
    let data = cluster.node("n1").data();
    let made = std::process::Command::new("mkfifo").arg(data.join("pipe")).status();
    assert!(made.unwrap().success());
    fs::rename(data.join("pipe"), data.join("node.id")).unwrap();
}

fn stop_until_it_waits(cluster: &mut Cluster) {
    let node = cluster.node("n1");
    node.terminate();
    let waits = |said: &String| said.contains("waits with its stop");
    wait_until_blocking("the stop to wait", SOON, || node.log_tail(50), waits);
}

fn insist_on_the_stop(cluster: &mut Cluster) {
    // Signals that follow each other closely count as one.
    std::thread::sleep(Duration::from_secs(2));
    cluster.node("n1").terminate();
    assert_eq!(cluster.node("n1").ended(SOON).code(), Some(70));
}

/// Stops the only voter, and starts it again on a disk with room.
async fn stop_and_expect(mut cluster: Cluster, written: &Written) {
    cluster.node("n1").terminate();
    expect_clean_end(&mut cluster);
    cluster.disk("n1").free();
    start_and_expect(cluster, written).await;
}

fn expect_clean_end(cluster: &mut Cluster) {
    let status = cluster.node("n1").ended(SOON);
    assert!(status.success(), "{status}: {}", cluster.node("n1").log_tail(50));
}

async fn start_and_expect(mut cluster: Cluster, written: &Written) {
    cluster.node("n1").start();
    cluster.all_up().await;
    written.are_confirmed(&cluster).await;
}

async fn deleted_log(has_reserve: bool) {
    let mut cluster = only_voter(&[]).await;
    let data = cluster.node("n1").data();
    let mut written = Written::default();
    written.take(&cluster, 3).await;
    cluster.disk("n1").fill();
    if !has_reserve {
        fs::rename(data.join("reserve"), data.join("other")).unwrap();
    }
    fs::remove_dir_all(data.join("log")).unwrap();
    if has_reserve {
        cluster.has_problem("voter_repaired", "data/log").await;
        cluster.node("n1").kill();
        cluster.disk("n1").free();
    } else {
        cluster.has_problem("voter_damaged", "cannot repair").await;
        apply(cluster.client(), &spec("large", 10, HEAVY, ""), PATIENCE)
            .await
            .unwrap_err();
        assert!(cluster.node("n1").is_running());
        cluster.disk("n1").free();
        // The node ends by itself if that write has reached the disk, and repairs the log otherwise.
        let has_saved = || data.join("snapshot").exists();
        wait_until_blocking("a snapshot", SOON, has_saved, |exists| *exists);
        cluster.node("n1").terminate();
        cluster.node("n1").wait_for_end();
    }
    cluster.node("n1").start();
    cluster.all_up().await;
    written.are_confirmed(&cluster).await;
}

async fn one_disk_of_three() {
    let mut cluster = three_disks(&["--log-size", "64"]).await;
    let mut written = Written::default();
    written.take(&cluster, 10).await;
    let leader = cluster.leader().await;
    let [full, away] = others(&leader);
    cluster.node(&away).kill();
    written.take(&cluster, 1).await;
    cluster.disk(&full).fill();
    written.take(&cluster, 3).await;
    // The log has about 3 MiB in its reserve and in space that it has allocated before.
    let data = cluster.node(&full).data();
    let mut refused = false;
    for round in 0..12 {
        let spec = spec("large", 10, HEAVY, &round.to_string());
        let is_used_up = || !names(&data.join("reserve")).iter().any(|name| name.starts_with("log"));
        refused = apply(cluster.client(), &spec, PATIENCE).await.is_err() && is_used_up();
        if refused {
            break;
        }
    }
    assert!(refused, "{leader} alone has writes that were acknowledged");
    assert!(cluster.node(&full).is_running());

    cluster.disk(&full).free();
    written.take(&cluster, 1).await;
    // The log must be whole after the writes that have failed.
    cluster.node(&full).kill();
    cluster.node(&full).wait_for_guard();
    cluster.node(&full).start();
    written.take(&cluster, 1).await;
    written.are_confirmed(&cluster).await;
    written.are_known_to(&cluster, &full).await;
}

/// The log holds each spec, and the snapshot the newest of each tree: when it becomes due there is room for the log alone.
async fn no_room_for_its_snapshot() {
    let mut cluster = three_disks(&["--log-size", "2"]).await;
    let full = others(&cluster.leader().await)[0].clone();
    let mut written = Written::default();
    for tree in ["x1", "x2", "x3"] {
        written.apply(&cluster, tree, 10, HEAVY, "").await;
    }
    written.are_known_to(&cluster, &full).await;
    let data = cluster.node(&full).data();
    assert!(!data.join("snapshot").exists(), "too early: it has a snapshot");
    cluster.disk(&full).fill_but(1 << 20);
    written.apply(&cluster, "x1", 10, HEAVY, "new").await;
    let log = cluster.node(&full).log();
    let is_told = |log: &String| log.contains("the disk has no room for a snapshot");
    wait_until(
        "the warning",
        SOON,
        async || fs::read_to_string(&log).unwrap_or_default(),
        is_told,
    )
    .await;
    written.take(&cluster, 1).await;
    written.are_known_to(&cluster, &full).await;

    cluster.disk(&full).free();
    wait_until(
        "a snapshot",
        SOON,
        async || data.join("snapshot").exists(),
        |exists| *exists,
    )
    .await;
    written.are_known_to(&cluster, &full).await;
}

async fn no_room_for_the_leaders_snapshot() {
    let mut cluster = three_disks(&["--log-size", "1"]).await;
    let leader = cluster.leader().await;
    let away = others(&leader)[0].clone();
    cluster.node(&away).kill();
    cluster.node(&away).wait_for_guard();
    let log = cluster.node(&leader).data().join("log");
    let first = names(&log)
        .into_iter()
        .find(|name| name.ends_with(".wal"))
        .expect("a file of the log");
    let mut written = Written::default();
    for round in 0..20 {
        written.apply(&cluster, "x", 10, HEAVY, &round.to_string()).await;
    }
    wait_until(
        "the leader's log to be cut",
        SOON,
        async || log.join(&first).exists(),
        |exists| !exists,
    )
    .await;
    // Enough for votes and sessions, too little for the state.
    cluster.disk(&away).fill_but(64 * PAGE);
    cluster.node(&away).start();
    let file = cluster.node(&away).log();
    let look = async || fs::read_to_string(&file).unwrap_or_default();
    let is_told = |log: &String| {
        log.lines()
            .any(|line| line.contains("leader's snapshot cannot be installed") && line.contains("the disk is full"))
    };
    wait_until("it to say that it has no room", SOON, look, is_told).await;
    cluster.disk(&away).free();
    written.are_known_to(&cluster, &away).await;
    assert!(
        cluster.node(&away).is_running(),
        "it takes the snapshot without being started again"
    );
}

async fn full_from_the_beginning() {
    let mut cluster = three_disks(&[]).await;
    let mut written = Written::default();
    written.take(&cluster, 5).await;
    let fresh = others(&cluster.leader().await)[0].clone();
    cluster.node(&fresh).kill();
    cluster.node(&fresh).wait_for_guard();
    // With each page it comes one file further.
    let mut refused = Vec::new();
    for pages in 0..2 {
        cluster.disk(&fresh).wipe();
        cluster.disk(&fresh).fill_but(pages * PAGE);
        cluster.node(&fresh).start();
        let said = assert_full(&mut cluster, &fresh);
        refused.push(said.split(": ").nth(1).unwrap_or_default().to_owned());
    }
    println!("{refused:#?}");
    refused.dedup();
    assert!(refused.len() > 1, "each time the same file: {refused:#?}");
    cluster.disk(&fresh).free();
    cluster.node(&fresh).start();
    cluster.all_up().await;
    written.are_known_to(&cluster, &fresh).await;
}

async fn no_room_for_lines() {
    let flags = |name: &str| {
        if name == "n4" {
            vec!["--label".into(), "small=disk".into()]
        } else {
            Vec::new()
        }
    };
    let disk = |name: &str| (name == "n4").then_some(1 << 20);
    let mut cluster = Cluster::with(Options {
        agents: 1,
        own_flags: flags,
        disk,
        ..Options::default()
    })
    .await;
    let progress = cluster.folder().join("progress");
    let words = format!(
        "while :; do i=$((i+1)); echo line $i; echo $i > {}; sleep 0.005; done",
        progress.display()
    );
    let talker = format!("[[children]]\nid = \"talker\"\ncommand = [\"sh\", \"-c\", \"{words}\"]\n");
    cluster
        .apply(&format!(
            "name = \"t\"\n{talker}place = {{ require = [\"small=disk\"] }}\n"
        ))
        .await;
    cluster.whole("/t").await;
    let before = cluster.row("/t/talker").await;
    let said = || {
        fs::read_to_string(&progress)
            .ok()
            .and_then(|text| text.trim().parse().ok())
            .unwrap_or(0u64)
    };
    wait_until("it to talk", SOON, async || said(), |line| *line > 20).await;

    cluster.disk("n4").fill();
    let log = cluster.node("n4").log();
    let folder = cluster.node("n4").data().join("logs").display().to_string();
    let is_told = |log: &String| {
        log.lines().any(|line| {
            line.contains("lines of a child cannot be written and are lost; the child keeps running")
                && line.contains(&folder)
        })
    };
    wait_until(
        "the loss to be told",
        SOON,
        async || fs::read_to_string(&log).unwrap_or_default(),
        is_told,
    )
    .await;
    let now = said();
    wait_until("it to talk on", SOON, async || said(), |line| *line > now + 300).await;
    // What starts there finds no folder to work in, and starts elsewhere.
    cluster
        .apply("name = \"u\"\n[[children]]\nid = \"late\"\ncommand = [\"sleep\", \"1000\"]\n")
        .await;
    cluster.whole("/u").await;

    cluster.disk("n4").free();
    let lines = || String::from_utf8_lossy(&cluster.cli(&["logs", "/t/talker"]).stdout).into_owned();
    let noted = |text: &String| text.contains("lines are missing here: the disk was full or too slow");
    let text = wait_until_blocking("the loss to be noted among the lines", SOON, lines, noted);
    let after = text.rsplit("lines are missing here").next().unwrap_or_default();
    assert!(after.contains("line "), "and it goes on after it: {text}");
    let row = cluster.row("/t/talker").await;
    assert_eq!(
        (row.incarnation, row.pid, row.restarts),
        (before.incarnation, before.pid, 0),
        "the child was not hurt"
    );
}

/// The node has ended because its disk is full, and says so: which file, why, and what to do. Returns its last word.
#[track_caller]
fn assert_full(cluster: &mut Cluster, node: &str) -> String {
    let status = cluster.node(node).ended(SOON);
    let said = cluster.node(node).log_tail(50);
    assert_eq!(status.code(), Some(70), "{status}: {said}");
    let word = said
        .lines()
        .rfind(|line| line.starts_with("pando-node: "))
        .unwrap_or_default()
        .to_owned();
    println!("{word}");
    let data = cluster.node(node).data();
    for needed in [
        &data.display().to_string(),
        "the disk is full: free space there, then start the node again",
    ] {
        assert!(word.contains(needed), "no {needed:?} in its last word: {word}");
    }
    cluster.node(node).wait_for_guard();
    word
}

/// The other two of three nodes.
fn others(than: &str) -> [String; 2] {
    let others: Vec<_> = ["n1", "n2", "n3"]
        .into_iter()
        .filter(|name| *name != than)
        .map(str::to_owned)
        .collect();
    others.try_into().expect("one of three nodes")
}

/// What was acknowledged: trees that run nothing, each with the paths of its children.
#[derive(Debug, Default)]
struct Written {
    trees: usize,
    paths: Vec<String>,
}

impl Written {
    /// So many writes of a page each, one after the other.
    async fn take(&mut self, cluster: &Cluster, writes: usize) {
        for _ in 0..writes {
            self.trees += 1;
            let tree = format!("w{}", self.trees);
            self.apply(cluster, &tree, 1, PAGE as usize, "").await;
        }
    }

    /// One write of so many children and bytes each.
    async fn apply(&mut self, cluster: &Cluster, tree: &str, children: usize, bytes: usize, suffix: &str) {
        let applied = apply(cluster.client(), &spec(tree, children, bytes, suffix), SOON).await;
        applied.unwrap_or_else(|error| panic!("{tree}: {error}"));
        self.paths.retain(|path| !path.starts_with(&format!("/{tree}/")));
        self.paths
            .extend((0..children).map(|child| format!("/{tree}/c{child}{suffix}")));
    }

    async fn are_known_to(&self, cluster: &Cluster, node: &str) {
        let client = cluster.client_of(node);
        let has_all = |paths: &Vec<String>| self.paths.iter().all(|path| paths.contains(path));
        let look = async || paths(&client, Freshness::Stale).await;
        wait_until(
            &format!("{node} to know all that was acknowledged"),
            SOON,
            look,
            has_all,
        )
        .await;
    }

    async fn are_confirmed(&self, cluster: &Cluster) {
        let confirmed = paths(cluster.client(), Freshness::Linearizable).await;
        let lost: Vec<_> = self.paths.iter().filter(|path| !confirmed.contains(path)).collect();
        assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
    }
}

/// A tree that runs nothing, since no node has that label.
fn spec(tree: &str, children: usize, bytes: usize, suffix: &str) -> String {
    let filler = "x".repeat(bytes);
    let child = |n: usize| {
        format!(
            "[[children]]\nid = \"c{n}{suffix}\"\ncommand = [\"true\"]\nplace = {{ require = [\"no=where\"] }}\n\
             env = {{ FILLER = \"{filler}\" }}\n"
        )
    };
    format!("name = \"{tree}\"\n{}", (0..children).map(child).collect::<String>())
}

async fn apply(client: &Client, toml: &str, limit: Duration) -> Result<Reply, ClientError> {
    let spec = spec_of(toml);
    client.change(Change::Apply(spec), limit).await
}

async fn paths(client: &Client, freshness: Freshness) -> Vec<String> {
    match client
        .call(
            Call::Read {
                query: Query::Tree(None),
                freshness,
            },
            SOON,
        )
        .await
    {
        Ok(Reply::Found {
            found: Found::Tree(rows),
            ..
        }) => rows.iter().map(|row| row.path.to_string()).collect(),
        _ => Vec::new(),
    }
}

fn names(folder: &FilePath) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("a folder").flatten();
    let mut names: Vec<_> = entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}
