//! Tests nodes whose file system is frozen, or whose guard is stopped.
//!
//! The frozen disk holds the node's data folder, its certificate and its own log. The tests that freeze it need root, because they
//! make a loop device. Each runs itself again in a namespace of mounts.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use pando_protocol::ids::SessionId;
use pando_protocol::mail::NewMessage;
use pando_protocol::message::Change;
use pando_protocol::view::TreeRow;
use pando_tests::cluster::{Cluster, Options, SOON, Timers, path, send, state_of};
use pando_tests::disk::FreezableDisk;
use pando_tests::namespace;
use pando_tests::wait::{pass, wait_until};
use rustix::process::Signal;

/// The gate shares its cores with other tests, so its lease is longer than the shipped one.
const GATE_LEASE: Duration = Duration::from_secs(6);
const GATE_TIMERS: Timers = Timers::Lease(GATE_LEASE);

/// The node with the label `disk=frozen` runs all children but `elsewhere`.
const STEADY: &str = r#"
name = "steady"
[[children]]
id = "quiet"
command = ["sleep", "1000"]
place = { require = ["disk=frozen"] }
[[children]]
id = "noisy"
command = ["sh", "-c", "while :; do echo a line that cannot be written; sleep 0.01; done"]
place = { require = ["disk=frozen"] }
[[children]]
id = "checked"
command = ["sleep", "1000"]
alive = { exec = ["true"], every = "1s", timeout = "3s" }
place = { require = ["disk=frozen"] }
[[children]]
id = "checked-user"
command = ["sleep", "1000"]
user = "65534"
alive = { exec = ["true"], every = "1s", timeout = "3s" }
place = { require = ["disk=frozen"] }
[[children]]
id = "elsewhere"
command = ["sleep", "1000"]
count = 4
place = { require = ["disk=fine"] }
"#;

/// More workers crash than any pool has spare threads.
const CRASHING: &str = r#"
name = "crashing"
intensity = "unlimited"
[[children]]
id = "workers"
command = ["mail-worker"]
count = 12
mailbox = {}
place = { require = ["disk=frozen"] }
[[children]]
id = "plain"
command = ["sleep", "1000"]
place = { require = ["disk=frozen"] }
"#;

const LOAD: &str = r#"
name = "load"
[[children]]
id = "sink"
command = ["mail-worker"]
mailbox = {}
place = { require = ["disk=fine"] }
"#;

/// The kernel kills only the main process if the reaper dies.
const WITH_SUBPROCESS: &str = r#"
name = "t"
[[children]]
id = "a"
command = ["sh", "-c", "sleep 1000 & wait"]
"#;

#[test]
#[ignore = "the gate freezes only the leader; `.ci/long` runs it"]
fn the_children_of_a_frozen_follower_keep_running() {
    in_namespace(freeze_under_load(3, "n1"));
}

#[test]
fn the_children_of_a_frozen_leader_keep_running() {
    in_namespace(freeze_under_load(3, "n3"));
}

#[test]
#[ignore = "the gate freezes only the leader; `.ci/long` runs it"]
fn the_children_of_a_frozen_agent_keep_running() {
    in_namespace(freeze_under_load(1, "n1"));
}

/// Freezes n3, which is an agent unless there are three voters.
async fn freeze_under_load(voters: usize, leader: &str) {
    let is_long = std::env::var_os("PANDO_LONG").is_some();
    let frozen_for = if is_long {
        Duration::from_secs(60)
    } else {
        GATE_LEASE * 2
    };
    let (mut cluster, mut disk) = three_nodes(voters, if is_long { Timers::Shipped } else { GATE_TIMERS }).await;
    for (tree, spec) in [("/steady", STEADY), ("/crashing", CRASHING), ("/load", LOAD)] {
        cluster.apply(spec).await;
        cluster.whole(tree).await;
    }
    if cluster.leader().await != leader {
        cluster.make_leader(leader).await;
    }
    let (rows, sessions_before) = (cluster.tree().await, sessions(&cluster).await);
    let (steady, plain) = (processes(&rows, "/steady/"), cluster.row("/crashing/plain").await);
    assert_eq!(steady.len(), 8);

    disk.freeze();
    let began = Instant::now();
    processes(&rows, "/crashing/")
        .values()
        .for_each(|pid| send(*pid, Signal::KILL));
    // The log of n3 needs a new file for each 256 KiB, and the others soon have only a snapshot for it.
    let mut sent = 0;
    while began.elapsed() < frozen_for || sent < 40 {
        send_messages(&cluster, 1).await;
        sent += 1;
        pass(Duration::from_millis(100)).await;
    }
    // A child that needs nothing new on the disk even restarts.
    cluster.runs_anew("/crashing/plain", &plain).await;
    assert!(
        waits_for_the_disk(cluster.node("n3").pid()),
        "the freeze has not reached the node"
    );
    assert_eq!(processes(&cluster.tree().await, "/steady/"), steady);
    assert_eq!(living(steady.values()).len(), steady.len());

    disk.thaw();
    cluster.whole("/crashing").await;
    cluster.caught_up().await;
    assert_eq!(processes(&cluster.tree().await, "/steady/"), steady);
    assert_eq!(sessions(&cluster).await, sessions_before);
}

#[test]
#[ignore = "sends 80 MiB; .ci/long runs it"]
fn a_frozen_leader_with_too_many_unsynced_bytes_is_replaced_and_no_child_is_lost() {
    in_namespace(async {
        let (cluster, mut disk) = three_nodes(3, GATE_TIMERS).await;
        for (tree, spec) in [("/steady", STEADY), ("/load", LOAD)] {
            cluster.apply(spec).await;
            cluster.whole(tree).await;
        }
        if cluster.leader().await != "n3" {
            cluster.make_leader("n3").await;
        }
        let (steady, before) = (processes(&cluster.tree().await, "/steady/"), sessions(&cluster).await);
        disk.freeze();
        // These are 80 MiB, and 64 MiB may wait for their sync.
        for _ in 0..160 {
            send_messages(&cluster, 8).await;
        }
        assert_ne!(cluster.leader().await, "n3");
        pass(GATE_LEASE).await;
        disk.thaw();
        cluster.caught_up().await;
        assert_eq!(
            (processes(&cluster.tree().await, "/steady/"), sessions(&cluster).await),
            (steady, before)
        );
    });
}

#[test]
fn a_node_with_a_hanging_disk_renews_its_new_session_but_starts_no_child_until_it_is_stored() {
    in_namespace(async {
        let (mut cluster, mut disk) = three_nodes(1, GATE_TIMERS).await;
        cluster
            .bring_up(&format!("{WITH_SUBPROCESS}place = {{ require = [\"disk=frozen\"] }}"))
            .await;
        let first = sessions(&cluster).await["n3"];
        disk.freeze();
        cluster.node("n3").signal(Signal::STOP);
        let session = async || sessions(&cluster).await["n3"];
        wait_until("the end of the session", SOON, session, Option::is_none).await;
        cluster.node("n3").signal(Signal::CONT);
        let session = async || sessions(&cluster).await["n3"];
        let second = wait_until("a new session", SOON, session, |now| now.is_some() && *now != first).await;
        pass(GATE_LEASE * 3 / 2).await;
        assert_eq!(
            cluster.children("n3"),
            Vec::<u32>::new(),
            "nothing starts under a session that is not on disk"
        );
        disk.thaw();
        cluster.whole("/t").await;
        assert_eq!(sessions(&cluster).await["n3"], second);
    });
}

#[test]
fn a_node_whose_disk_is_frozen_is_avoided_and_returns_its_assigned_runs() {
    in_namespace(async {
        let (cluster, mut disk) = three_nodes(1, GATE_TIMERS).await;
        let avoided = async || cluster.done(&["node", "ls"]);
        disk.freeze();
        wait_until("the penalty", SOON, avoided, |nodes| {
            nodes.contains("because the disk of n3 is slow")
        })
        .await;
        for node in ["n1", "n2"] {
            cluster.done(&["node", "drain", node]);
        }
        cluster.apply(WITH_SUBPROCESS).await;
        cluster.done(&["node", "undrain", "n2"]);
        cluster.whole("/t").await;
        let row = cluster.tree().await.pop().unwrap();
        let history = cluster.history(row.path.as_str()).await;
        assert_eq!((row.node.unwrap().as_str(), row.restarts), ("n2", 0));
        assert_eq!(history[0].cause.message, "given back by its node before it started");
        disk.thaw();
    });
}

#[test]
fn a_frozen_voter_that_has_missed_an_election_stays_ready() {
    in_namespace(async {
        let (cluster, mut disk) = three_nodes(3, Options::default().timers).await;
        if cluster.leader().await != "n1" {
            cluster.make_leader("n1").await;
        }
        cluster.caught_up().await;
        disk.freeze();
        cluster.make_leader("n2").await;
        let readiness = async || cluster.get("n3", "/readyz").await.unwrap().body;
        wait_until("the answer of an agent", SOON, readiness, |body| {
            body.starts_with("ok: n3 holds session")
        })
        .await;
        disk.thaw();
        wait_until("the answer of a voter", SOON, readiness, |body| {
            body.starts_with("ok: n2 leads")
        })
        .await;
    });
}

#[test]
fn a_lease_that_is_lost_to_a_frozen_disk_names_the_disk() {
    in_namespace(async {
        let (mut cluster, mut disk) = three_nodes(3, GATE_TIMERS).await;
        cluster
            .bring_up(&format!("{WITH_SUBPROCESS}place = {{ require = [\"disk=frozen\"] }}"))
            .await;
        if cluster.leader().await != "n1" {
            cluster.make_leader("n1").await;
        }
        cluster.caught_up().await;
        // n2 cannot be elected without the vote of n3, which must be on disk.
        disk.freeze();
        cluster.node("n1").kill();
        wait_until(
            "the end of the lease",
            SOON,
            async || cluster.children("n3"),
            Vec::is_empty,
        )
        .await;
        disk.thaw();
        let node = cluster.node("n3");
        let look = async || {
            node.log_tail(5_000)
                .lines()
                .find(|line| line.contains("lost its lease"))
                .map(String::from)
        };
        let line = wait_until("the reason", SOON, look, Option::is_some).await.unwrap();
        let folder = format!("an operation in {}", node.data().display());
        assert!(line.contains("disk_stalled") && line.contains(&folder), "{line}");
    });
}

#[test]
fn the_sentinel_sweeps_although_the_killed_node_hangs_on_its_disk() {
    in_namespace(async {
        let (mut cluster, mut disk) = three_nodes(3, GATE_TIMERS).await;
        cluster
            .bring_up(&format!("{WITH_SUBPROCESS}place = {{ require = [\"disk=frozen\"] }}"))
            .await;
        let tree = wait_until(
            "the subprocess",
            SOON,
            async || cluster.children("n3"),
            |all| all.len() == 2,
        )
        .await;
        disk.freeze();
        let node = cluster.node("n3");
        wait_until(
            "a thread to hang",
            SOON,
            async || waits_for_the_disk(node.pid()),
            |waits| *waits,
        )
        .await;
        let all = [node.reapers(), vec![node.guard(), node.pid()]].concat();
        all.iter().for_each(|pid| send(*pid, Signal::STOP));
        all.iter().for_each(|pid| send(*pid, Signal::KILL));
        wait_until("the sweep", SOON, async || living(&tree), Vec::is_empty).await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_guard_continues_when_its_node_dies() {
    let (mut cluster, tree) = one_node_with_a_child().await;
    let node = cluster.node("n1");
    let all = [node.reapers(), vec![node.guard()]].concat();
    all.iter().for_each(|pid| send(*pid, Signal::STOP));
    node.kill();
    wait_until(
        "all to end",
        SOON,
        async || living(tree.iter().chain(&all)),
        Vec::is_empty,
    )
    .await;
}

/// A debugger holds the guard, so not even SIGCONT makes it run.
#[tokio::test]
#[allow(unsafe_code)]
async fn the_reapers_kill_the_children_of_a_dead_node_whose_guard_hangs() {
    let (mut cluster, tree) = one_node_with_a_child().await;
    let node = cluster.node("n1");
    let guard = node.guard();
    let trace = |request| {
        // SAFETY: these requests read and write no memory of this process.
        unsafe { libc::ptrace(request, guard, 0_usize, 0_usize) == 0 }
    };
    if !trace(libc::PTRACE_ATTACH) {
        return pando_tests::needs::skip("this machine does not allow ptrace");
    }
    wait_until(
        "the guard to stop",
        SOON,
        async || state_of(guard),
        |state| *state == Some('t'),
    )
    .await;
    node.kill();
    wait_until("the children to end", SOON, async || living(&tree), Vec::is_empty).await;
    assert_eq!(state_of(guard), Some('t'));
    assert!(trace(libc::PTRACE_DETACH));
    send(guard, Signal::CONT);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_voter_with_the_only_copy_of_acknowledged_changes_says_that_the_cluster_has_lost_them() {
    let mut cluster = Cluster::start().await;
    if cluster.leader().await != "n1" {
        cluster.make_leader("n1").await;
    }
    cluster.caught_up().await;
    cluster.node("n3").kill();
    let (log, copy) = (cluster.node("n2").data().join("log"), cluster.folder().join("old-log"));
    assert!(
        Command::new("cp")
            .arg("-r")
            .args([&log, &copy])
            .status()
            .unwrap()
            .success()
    );
    for number in 0..5 {
        cluster
            .apply(&WITH_SUBPROCESS.replace("\"t\"", &format!("\"t{number}\"")))
            .await;
    }
    cluster.node("n1").kill();
    cluster.node("n2").kill();
    // The disk of n2 loses what it has confirmed since the copy, and its record of that.
    fs::remove_file(log.with_file_name("node.last")).unwrap();
    fs::remove_dir_all(&log).unwrap();
    fs::rename(&copy, &log).unwrap();
    cluster.node("n2").start();
    cluster.node("n3").start();
    cluster.all_up().await;
    let node = cluster.node("n1");
    node.start();
    assert_eq!(node.ended(SOON).code(), Some(70));
    let said = node.log_tail(3);
    assert!(
        said.contains("the cluster has lost acknowledged changes") && said.contains("only copy"),
        "{said}"
    );
}

/// Runs the calling test again in a namespace of mounts.
fn in_namespace(test: impl Future<Output = ()>) {
    if namespace::is_inside() {
        tokio::runtime::Runtime::new().expect("a runtime").block_on(test);
    } else if FreezableDisk::is_possible() {
        namespace::run_again(&["--mount"]);
    }
}

/// Three nodes, and the disk of n3. The disk comes second, so it is thawed before the cluster is dropped.
async fn three_nodes(voters: usize, timers: Timers) -> (Cluster, FreezableDisk) {
    let flags = vec!["--log-size=1MiB".into(), "--slots=100".into()];
    let own_flags = |node: &str| vec![format!("--label=disk={}", if node == "n3" { "frozen" } else { "fine" })];
    let mut cluster = Cluster::with(Options {
        voters,
        agents: 3 - voters,
        timers,
        flags,
        own_flags,
        http: true,
        ..Options::default()
    })
    .await;
    let node = cluster.node("n3");
    node.terminate();
    node.wait_for_end();
    let disk = FreezableDisk::mount_over(node.data().parent().expect("the folder of the node"));
    node.start();
    let look = async || sessions(&cluster).await;
    wait_until("a session for each node", SOON, look, |all| {
        all.values().all(Option::is_some)
    })
    .await;
    cluster.all_up().await;
    (cluster, disk)
}

/// Also returns the child's main process and its subprocess.
async fn one_node_with_a_child() -> (Cluster, Vec<u32>) {
    let cluster = Cluster::with(Options {
        voters: 1,
        ..Options::default()
    })
    .await;
    cluster.bring_up(WITH_SUBPROCESS).await;
    let tree = wait_until(
        "the subprocess",
        SOON,
        async || cluster.children("n1"),
        |all| all.len() == 2,
    )
    .await;
    (cluster, tree)
}

/// Sends messages of 64 KiB in one write.
async fn send_messages(cluster: &Cluster, count: usize) {
    let messages = vec![NewMessage::of("x".repeat(64 << 10).as_str()); count];
    let sent = cluster
        .client()
        .change(
            Change::Send {
                to: path("/load/sink"),
                messages,
                asks: None,
            },
            SOON,
        )
        .await;
    sent.expect("writes commit while one disk is frozen");
}

async fn sessions(cluster: &Cluster) -> BTreeMap<String, Option<SessionId>> {
    cluster
        .node_rows()
        .await
        .into_iter()
        .map(|row| (row.name.to_string(), row.session))
        .collect()
}

/// The main processes of the children whose paths begin with `prefix`.
fn processes(rows: &[TreeRow], prefix: &str) -> BTreeMap<String, u32> {
    let below = rows.iter().filter(|row| row.path.as_str().starts_with(prefix));
    below.filter_map(|row| Some((row.path.to_string(), row.pid?))).collect()
}

fn living<'a>(pids: impl IntoIterator<Item = &'a u32>) -> Vec<u32> {
    pids.into_iter()
        .copied()
        .filter(|pid| state_of(*pid).is_some_and(|state| state != 'Z'))
        .collect()
}

/// Whether a thread of the process is in an uninterruptible wait.
fn waits_for_the_disk(pid: u32) -> bool {
    let mut threads = fs::read_dir(format!("/proc/{pid}/task"))
        .expect("the threads of the node")
        .flatten();
    threads.any(|thread| thread.file_name().to_str().and_then(|id| state_of(id.parse().ok()?)) == Some('D'))
}
