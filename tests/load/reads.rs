//! Tests that long answers arrive complete.

use std::sync::atomic::{AtomicBool, Ordering};

use pando_tests::cluster::{Cluster, Options, SOON, said};
use pando_tests::overload::{talker, waiting};
use pando_tests::wait::wait_until_blocking;

/// Runs `pando` with one node as its endpoint, and again while that is busy.
fn done_at(cluster: &Cluster, node: &str, words: &[&str]) -> String {
    let run = || {
        said(
            &cluster
                .cli_command(words)
                .env("PANDO_ENDPOINTS", cluster.address(node))
                .output()
                .unwrap(),
        )
    };
    let (code, text) = wait_until_blocking("a node that is not busy", SOON, run, |(_, text)| {
        !text.contains(" is busy: ")
    });
    assert_eq!(code, Some(0), "pando {words:?} at {node}: {text:.2000}");
    text
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the whole machine; `.ci/long load` runs it"]
async fn an_answer_larger_than_one_network_frame_arrives_complete_through_voters_and_agents() {
    let _alone = crate::MACHINE.lock().await;
    let cluster = Cluster::with(Options {
        agents: 1,
        ..Options::default()
    })
    .await;
    cluster.apply(&waiting("first", 1)).await;
    let level = |depth: usize| format!("[[{}]]\nid = '{}'\n", vec!["children"; depth].join("."), "x".repeat(63));
    let levels: String = (1..=14).map(level).collect();
    let spec =
        format!("name = 'deep'\n{levels}count = 5000\ncommand = ['true']\nplace = {{ require = ['no=where'] }}\n");
    std::fs::write(cluster.folder().join("deep.toml"), spec).unwrap();
    done_at(&cluster, "n2", &["apply", "deep.toml"]);
    for node in ["n1", "n2", "n4"] {
        assert_eq!(
            done_at(&cluster, node, &["tree", "/deep"]).lines().count(),
            1 + 15 + 5_000
        );
        assert!(done_at(&cluster, node, &["status"]).contains("0 of 5000"));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the whole machine; `.ci/long load` runs it"]
async fn status_and_tree_show_the_newest_change_while_many_clients_poll_the_status() {
    let _alone = crate::MACHINE.lock().await;
    let cluster = Cluster::start().await;
    cluster.apply(&waiting("many", 1_000)).await;
    let follower = cluster.others(&cluster.leader().await).remove(0);
    let is_over = AtomicBool::new(false);
    let poll = || {
        while !is_over.load(Ordering::Relaxed) {
            cluster
                .cli_command(&["status"])
                .env("PANDO_ENDPOINTS", cluster.address(&follower))
                .output()
                .unwrap();
        }
    };
    let look = || {
        for round in 0..3 {
            let name = format!("new-{round}");
            std::fs::write(cluster.folder().join("new.toml"), waiting(&name, 1)).unwrap();
            done_at(&cluster, &follower, &["apply", "new.toml"]);
            assert!(done_at(&cluster, &follower, &["status"]).contains(&name));
            assert!(done_at(&cluster, &follower, &["tree"]).contains(&name));
        }
    };
    let looked = std::thread::scope(|scope| {
        (0..24).for_each(|_| _ = scope.spawn(poll));
        let looked = scope.spawn(look).join();
        is_over.store(true, Ordering::Relaxed);
        looked
    });
    looked.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the whole machine; `.ci/long load` runs it"]
async fn tree_status_and_mailbox_work_with_100_000_members_and_one_more_is_refused() {
    let _alone = crate::MACHINE.lock().await;
    let cluster = Cluster::with(Options::shipped_timers()).await;
    let child = |id| format!("{{id='c{id}',command=['x'],mailbox={{}},place={{require=['no=where']}}}},\n");
    let children: String = (1..10_000).map(child).collect();
    for tree in 0..10 {
        cluster
            .apply(&format!("name = 't{tree}'\nchildren = [{children}]\n"))
            .await;
    }
    assert_eq!(done_at(&cluster, "n2", &["tree"]).lines().count(), 1 + 100_000);
    assert_eq!(done_at(&cluster, "n2", &["mailbox"]).lines().count(), 1 + 99_990);
    assert_eq!(done_at(&cluster, "n2", &["status"]).matches("0 of 9999").count(), 10);
    std::fs::write(cluster.folder().join("more.toml"), waiting("more", 1)).unwrap();
    let (code, refusal) = said(&cluster.cli(&["apply", "more.toml"]));
    assert!(code == Some(4) && refusal.contains("100000"), "{refusal}");
    assert!(cluster.node_rows().await.iter().all(|node| node.losses == 0));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the whole machine; `.ci/long load` runs it"]
async fn a_long_log_comes_whole_and_in_order_and_an_unreadable_one_is_an_error() {
    let _alone = crate::MACHINE.lock().await;
    let mut cluster = Cluster::with(Options {
        voters: 1,
        agents: 1,
        ..Options::shipped_timers()
    })
    .await;
    // More than one file of the log takes.
    cluster.bring_up(&format!("name = 't'\n{}", talker(450_000))).await;
    wait_until_blocking(
        "the last line",
        SOON,
        || cluster.done(&["logs", "/t/talker"]),
        |text| text.contains("450000"),
    );
    let children = cluster.all_children();
    let text = done_at(&cluster, "n2", &["logs", "/t/talker", "--tail", "1000000"]);
    assert!(
        text.lines()
            .map(|line| line.rsplit(' ').next().unwrap().parse().ok())
            .eq((1..=450_000).map(Some))
    );
    assert_eq!(cluster.all_children(), children);

    let other = cluster.others(&cluster.home("/t/talker").await).remove(0);
    std::fs::create_dir_all(cluster.node(&other).data().join("logs/t/talker/output.log/folder")).unwrap();
    let (code, text) = said(&cluster.cli(&["logs", "/t/talker"]));
    assert!(
        code == Some(1) && text.contains("450000") && text.contains("the log is incomplete"),
        "{text}"
    );
}
