//! Clusters on slow disks and thin links, with the times of `--network lan`. Slow must not count as dead.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pando_protocol::ids::SessionId;
use pando_tests::cluster::{Cluster, LEASE, Options, SOON, said, sleepers};
use pando_tests::wait::{pass, wait_until};
use pando_tests::{needs, programs, slow_disk, thin_link};

const MIB: usize = 1 << 20;

#[test]
fn a_leader_that_restarts_on_slow_disks_costs_the_other_nodes_no_child() {
    let cases: &[(usize, u64)] = if is_long() { &[(3, 120), (3, 200), (5, 200), (3, 400)] } else { &[(3, 200)] };
    for &(voters, fsync) in cases {
        on_slow_disks(async {
            let mut cluster = with_children(Options { voters, ..slow_disks() }).await;
            slow_disk::set(cluster.folder(), Duration::from_millis(fsync));
            for is_planned in [true, false].repeat(if is_long() { 3 } else { 1 }) {
                let leader = cluster.leader().await;
                let before = survivors(&cluster, &cluster.others(&leader)).await;
                assert!(before.values().any(|(_, children)| !children.is_empty()));
                if is_planned {
                    cluster.node(&leader).terminate();
                    cluster.node(&leader).wait_for_end();
                } else {
                    cluster.node(&leader).kill();
                }
                pass(LEASE).await;
                cluster.node(&leader).start();
                cluster.all_up().await;
                cluster.whole("/t").await;
                assert_survived(&cluster, &before).await;
            }
        });
    }
}

#[test]
fn with_fsyncs_of_two_seconds_a_leader_is_elected_and_writes_commit() {
    on_slow_disks(async {
        // A first start on such disks takes a minute, because a new data folder needs many fsyncs.
        let prefix = |_: &str| slow_disk::preload(Duration::from_secs(if is_long() { 2 } else { 0 }));
        let mut cluster = Cluster::prepare(&Options { prefix, ..Options::default() });
        cluster.leader().await;
        cluster.all_up().await;
        slow_disk::set(cluster.folder(), Duration::from_secs(2));
        let (leader, term) = (cluster.leader().await, cluster.status().await.term);
        cluster.node(&leader).kill();
        // This election outlasts every lease, and so does the grant of each new session.
        assert_ne!(cluster.leader().await, leader);
        fs::write(cluster.folder().join("t.toml"), sleepers("name = 't'", &["a", "b"])).unwrap();
        cluster.done(&["apply", "t.toml"]);
        cluster.whole("/t").await;
        let terms = cluster.status().await.term - term;
        assert!(terms <= 4, "the election took {terms} terms");
    });
}

#[test]
fn a_voter_with_a_fast_disk_waits_for_the_vote_of_a_slow_one() {
    on_slow_disks(async {
        let mut cluster = Cluster::with(slow_disks()).await;
        // The first voter by name campaigns first.
        for slow in if is_long() { &["n1", "n2"][..] } else { &["n2"] } {
            cluster.make_leader("n3").await;
            cluster.caught_up().await;
            slow_disk::set(&cluster.folder().join(slow), Duration::from_secs(1));
            cluster.node("n3").kill();
            cluster.apply(&sleepers("name = 't'", &[slow])).await;
            slow_disk::set(&cluster.folder().join(slow), Duration::ZERO);
            cluster.node("n3").start();
        }
    });
}

#[test]
fn a_write_waits_for_a_slow_log_but_not_for_one_that_stands_still() {
    on_slow_disks(async {
        let cluster = with_children(Options { prefix: slow_disks().prefix, ..Options::patient() }).await;
        let follower = cluster.others(&cluster.leader().await).remove(0);
        let stop = |path| said(&cluster.cli(&["stop", path, "--endpoints", cluster.address(&follower)]));
        slow_disk::set(cluster.folder(), Duration::from_secs(6));
        let (code, output) = stop("/t/a");
        assert_eq!(code, Some(0), "{output}");
        if is_long() {
            slow_disk::set(cluster.folder(), slow_disk::HANGS);
            let (code, output) = stop("/t/b");
            assert!(code != Some(0) && output.contains("may"), "{output}");
        }
        slow_disk::set(cluster.folder(), Duration::ZERO);
    });
}

#[test]
fn large_messages_cross_thin_links_and_cost_no_child() {
    on_thin_links("large_messages_cross_thin_links_and_cost_no_child", async {
        let mut cluster = with_workers(thin_link::lay(3, 0)).await;
        let nodes = cluster.others("");
        let before = survivors(&cluster, &nodes).await;
        let mut sent = 0;
        // A link may drop what it cannot carry, or queue it for longer than an election timeout.
        for &(mbit, queue_ms) in if is_long() { &[(10, 20), (10, 1_000), (30, 50)][..] } else { &[(10, 1_000)] } {
            nodes.iter().for_each(|node| thin_link::limit(node, mbit, queue_ms));
            let term = cluster.status().await.term;
            sent += send_through_each(&cluster, &nodes);
            wait_for_handled(&cluster, sent).await;
            assert_eq!(cluster.status().await.term, term, "an election at {mbit} Mbit/s with {queue_ms} ms of queue");
        }
        assert_survived(&cluster, &before).await;
        cluster.nodes().for_each(|node| assert!(!node.log_tail(10_000).contains("cannot send an update")));
    });
}

#[test]
fn large_replies_cross_thin_links() {
    on_thin_links("large_replies_cross_thin_links", async {
        let cluster = with_children(thin_link::lay(3, 0)).await;
        let command = format!("['{}', 'work', '--', 'cat']", programs::folder().join("pando").display());
        let spec = format!("name = 'w'\n[[children]]\nid = 'echo'\ncommand = {command}\nmailbox = {{}}\n");
        cluster.apply_once_rules_are_raised(&spec).await;
        cluster.whole("/w").await;
        cluster.make_leader(&cluster.others(&cluster.home("/w/echo").await)[0]).await;
        let nodes = cluster.others("");
        let before = survivors(&cluster, &nodes).await;
        nodes.iter().for_each(|node| thin_link::limit(node, 10, 20));
        fs::write(cluster.folder().join("payload"), vec![b'x'; MIB]).unwrap();
        for _ in 0..if is_long() { 3 } else { 1 } {
            assert_eq!(cluster.done(&["ask", "/w/echo", "--file", "payload"]).trim().len(), MIB);
        }
        assert_survived(&cluster, &before).await;
    });
}

#[test]
fn a_follower_on_a_thin_link_catches_up() {
    on_thin_links("a_follower_on_a_thin_link_catches_up", async {
        let cluster = with_workers(thin_link::lay(3, 0)).await;
        let leader = cluster.leader().await;
        thin_link::limit(&cluster.others(&leader)[0], 10, 20);
        let sent = send_through_each(&cluster, &[leader.clone(), leader]);
        cluster.caught_up().await;
        wait_for_handled(&cluster, sent).await;
    });
}

#[test]
fn a_file_of_lines_reaches_five_voters_over_thin_links_that_lose_packets() {
    on_thin_links("a_file_of_lines_reaches_five_voters_over_thin_links_that_lose_packets", async {
        let cluster = with_workers(thin_link::lay(5, 0)).await;
        let nodes = cluster.others("");
        let before = survivors(&cluster, &nodes).await;
        let (lines, mbit) = if is_long() { (100, 10) } else { (20, 30) };
        for node in &nodes {
            thin_link::limit(node, mbit, 20);
            thin_link::lose(node, 2);
        }
        fs::write(cluster.folder().join("lines"), ("x".repeat(100_000) + "\n").repeat(lines)).unwrap();
        cluster.done(&["send", "/w/pool", "--lines", "lines"]);
        wait_for_handled(&cluster, lines).await;
        assert_survived(&cluster, &before).await;
    });
}

fn is_long() -> bool {
    std::env::var_os("PANDO_LONG").is_some()
}

/// These tests use up most of a lease on purpose, so they must not compete with each other for the processor.
fn alone() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn on_slow_disks(test: impl Future<Output = ()>) {
    let _alone = alone();
    if needs::programs(&["cc"]) {
        tokio::runtime::Runtime::new().unwrap().block_on(test);
    }
}

fn on_thin_links(name: &str, test: impl Future<Output = ()>) {
    let _alone = alone();
    thin_link::in_own_network(name, test);
}

/// Three voters whose disks are fast until the test slows them down.
fn slow_disks() -> Options {
    Options { prefix: |_| slow_disk::preload(Duration::ZERO), ..Options::default() }
}

async fn with_children(options: Options) -> Cluster {
    let cluster = Cluster::with(options).await;
    cluster.bring_up(&sleepers("name = 't'", &["a", "b", "c", "d", "e"])).await;
    cluster
}

/// Adds a pool whose workers write the length of each message into the file `handled`.
async fn with_workers(options: Options) -> Cluster {
    let cluster = with_children(options).await;
    let (pando, handled) = (programs::folder().join("pando"), cluster.folder().join("handled"));
    let command = format!("['{}', 'work', '--', 'sh', '-c', 'wc -c >> {}']", pando.display(), handled.display());
    let spec = format!("name = 'w'\n[[children]]\nid = 'pool'\ncount = 3\ncommand = {command}\nmailbox = {{}}\n");
    cluster.apply_once_rules_are_raised(&spec).await;
    cluster.whole("/w").await;
    cluster
}

/// Sends a message of 1 MiB through each of these nodes at the same time, and returns their number.
fn send_through_each(cluster: &Cluster, nodes: &[String]) -> usize {
    fs::write(cluster.folder().join("payload"), vec![b'x'; MIB]).unwrap();
    std::thread::scope(|threads| {
        for address in nodes.iter().map(|node| cluster.address(node)) {
            threads.spawn(move || cluster.done(&["send", "/w/pool", "--file", "payload", "--endpoints", address]));
        }
    });
    nodes.len()
}

async fn wait_for_handled(cluster: &Cluster, messages: usize) {
    let look = async || fs::read_to_string(cluster.folder().join("handled")).unwrap_or_default();
    let is_whole = |length: &&str| length.trim().parse::<usize>().is_ok_and(|length| length >= 100_000);
    wait_until("the workers", SOON, look, |lengths| lengths.lines().filter(is_whole).count() == messages).await;
}

/// The session and the processes of each node.
type Survivors = BTreeMap<String, (Option<SessionId>, Vec<u32>)>;

async fn survivors(cluster: &Cluster, nodes: &[String]) -> Survivors {
    let rows = cluster.node_rows().await;
    let session = |node: &str| rows.iter().find(|row| row.name.as_str() == node).and_then(|row| row.session);
    nodes.iter().map(|node| (node.clone(), (session(node), cluster.children(node)))).collect()
}

async fn assert_survived(cluster: &Cluster, before: &Survivors) {
    let now = survivors(cluster, &before.keys().cloned().collect::<Vec<_>>()).await;
    for (node, (session, children)) in before {
        assert_eq!(now[node].0, *session, "{node} has lost its session");
        assert!(children.iter().all(|child| now[node].1.contains(child)), "{node} has lost a child");
    }
}
