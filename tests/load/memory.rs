//! Tests that nodes with little memory refuse requests that do not fit, and keep running.

use pando_protocol::view::NodeState;
use pando_tests::cluster::{Cluster, Options, SOON, said, sleepers};
use pando_tests::overload::waiting;
use pando_tests::wait::wait_until;
use rustix::process::{Pid, Resource, Rlimit, prlimit};

/// Sends far more than the nodes can hold to a mailbox without a worker. Returns the refusal.
async fn fill(cluster: &Cluster) -> String {
    cluster
        .apply(&(waiting("t", 1) + "mailbox = { max_bytes = '512MiB' }\n"))
        .await;
    cluster.bring_up(&sleepers("name = 'ok'", &["a", "b", "c"])).await;
    let children = cluster.all_children();
    std::fs::write(
        cluster.folder().join("lines"),
        format!("{}\n", "x".repeat(10_000)).repeat(2_000),
    )
    .unwrap();
    let mut sent = (0..20).map(|_| said(&cluster.cli(&["send", "/t/pool", "--lines", "lines"])));
    let (code, refusal) = sent.find(|(code, _)| *code != Some(0)).expect("400 MB are too much");
    assert_eq!(code, Some(4), "{refusal}");
    assert!(
        cluster.row("/t/pool").await.mailbox.unwrap().waiting > 1_000,
        "little was taken: {refusal}"
    );
    assert_eq!(cluster.all_children(), children);
    refusal
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the whole machine; `.ci/long load` runs it"]
async fn the_voter_with_the_least_memory_limits_messages_and_specs_and_a_purge_frees_room() {
    let _alone = crate::MACHINE.lock().await;
    let own_flags = |name: &str| {
        if name == "n3" {
            vec!["--memory-limit=160MiB".into()]
        } else {
            Vec::new()
        }
    };
    let cluster = Cluster::with(Options {
        own_flags,
        ..Options::shipped_timers()
    })
    .await;
    cluster.make_leader("n1").await;
    let refusal = fill(&cluster).await;
    assert!(
        refusal.contains("is full: node n3") && refusal.contains("160 MiB, set by --memory-limit"),
        "{refusal}"
    );

    std::fs::write(cluster.folder().join("large.toml"), waiting("large", 9_000)).unwrap();
    let (code, refusal) = said(&cluster.cli(&["apply", "large.toml"]));
    assert!(
        code == Some(4) && refusal.contains("node n3 has memory for"),
        "{refusal}"
    );
    cluster.done(&["mailbox", "purge", "/t/pool", "--yes"]);
    cluster.done(&["send", "/t/pool", "hello"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the whole machine; `.ci/long load` runs it"]
async fn under_an_address_space_limit_a_mailbox_reports_that_it_is_full_and_no_voter_dies() {
    let _alone = crate::MACHINE.lock().await;
    let mut cluster = Cluster::with(Options::shipped_timers()).await;
    for node in cluster.nodes() {
        let pages = std::fs::read_to_string(format!("/proc/{}/statm", node.pid())).unwrap();
        let size = pages.split(' ').next().unwrap().parse::<u64>().unwrap() * rustix::param::page_size() as u64;
        let limit = Some(size + (200 << 20));
        prlimit(
            Pid::from_raw(node.pid().cast_signed()),
            Resource::As,
            Rlimit {
                current: limit,
                maximum: limit,
            },
        )
        .unwrap();
    }
    let refusal = fill(&cluster).await;
    assert!(
        refusal.contains("is full") && refusal.contains("set by ulimit -v"),
        "{refusal}"
    );
    assert!(cluster.nodes().all(|node| node.is_running()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the whole machine; `.ci/long load` runs it"]
async fn a_node_with_minimal_memory_accepts_the_largest_message_and_refuses_specs_that_do_not_fit() {
    let _alone = crate::MACHINE.lock().await;
    let cluster = Cluster::with(Options {
        voters: 1,
        flags: vec!["--memory-limit=96".into()],
        ..Options::shipped_timers()
    })
    .await;
    cluster.apply(&(waiting("t", 1) + "mailbox = {}\n")).await;
    let with_file = |text: String, words: &[&str]| {
        std::fs::write(cluster.folder().join("file.toml"), text).unwrap();
        said(&cluster.cli(&[words, &["file.toml"]].concat()))
    };
    assert_eq!(
        with_file("x".repeat(1 << 20), &["send", "/t/pool", "--file"]).0,
        Some(0)
    );
    assert_eq!(
        with_file("x".repeat((1 << 20) + 1), &["send", "/t/pool", "--file"]).0,
        Some(2)
    );

    let child = |id| {
        format!(
            "[[children]]\nid = 'c{id}'\ncommand = ['{id}{}']\nplace = {{ require = ['no=where'] }}\n",
            "x".repeat(60_000)
        )
    };
    let children: String = (0..15).map(child).collect();
    let mut applied = (0..100).map(|tree| with_file(format!("name = 't{tree}'\n{children}"), &["apply"]));
    let (code, refusal) = applied
        .find(|(code, _)| *code != Some(0))
        .expect("90 MB of specs are too much");
    assert!(
        code == Some(4) && refusal.contains("node n1 has memory for"),
        "{refusal}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the whole machine and 16 GiB of memory; `.ci/long load` runs it"]
async fn a_backlog_of_two_gibibytes_costs_no_lease() {
    let _alone = crate::MACHINE.lock().await;
    let mut cluster = Cluster::with(Options {
        agents: 1,
        ..Options::shipped_timers()
    })
    .await;
    cluster.make_leader("n1").await;
    cluster
        .apply(&(waiting("t", 1) + "mailbox = { max_bytes = '3GiB', max_messages = 1000000 }\n"))
        .await;
    cluster.bring_up(&sleepers("name = 'ok'", &["a", "b", "c", "d"])).await;
    std::fs::write(
        cluster.folder().join("lines"),
        format!("{}\n", "x".repeat(4_096)).repeat(16_384),
    )
    .unwrap();
    for _ in 0..32 {
        cluster.done(&["send", "/t/pool", "--lines", "lines"]);
    }
    cluster.node("n4").set_flag("--join");
    for node in ["n3", "n4"] {
        cluster.node(node).terminate();
        assert!(cluster.node(node).ended(SOON * 3).success());
        cluster.node(node).wait_for_guard();
        cluster.node(node).start();
        let is_up = async || cluster.node_rows().await.iter().all(|row| row.state == NodeState::Up);
        wait_until("the node to return", SOON * 10, is_up, |is_up| *is_up).await;
    }
    cluster.done(&["cluster", "members", "add", "n4", cluster.address("n4")]);
    let promote = async || said(&cluster.cli(&["cluster", "members", "promote", "n4"]));
    wait_until("the new voter", SOON * 10, promote, |(code, _)| *code == Some(0)).await;
    cluster.done(&["cluster", "snapshot", "save", "backup"]);
    assert!(std::fs::metadata(cluster.folder().join("backup")).unwrap().len() > 2 << 30);
    cluster.make_leader("n4").await;
    assert_eq!(cluster.row("/t/pool").await.mailbox.unwrap().waiting, 32 * 16_384);
    let losses = Vec::from_iter(
        cluster
            .events()
            .await
            .into_iter()
            .filter(|event| event.kind == "node_lost"),
    );
    assert!(losses.is_empty(), "{losses:#?}");
}
