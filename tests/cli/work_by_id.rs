//! Tests a child that follows and cancels its messages with the Rust library, with real workers.

use std::fs;
use std::path::Path;

use futures_util::future::join_all;
use pando_protocol::child::{ErrorKind, NodeClient};
use pando_protocol::mail::{MAX_PAYLOAD, NewMessage, ReportedState};
use pando_tests::cluster::{Cluster, Options, SOON};
use pando_tests::programs;
use pando_tests::wait::wait_until;

use super::pando;

/// A tree on an agent, and the client of one of its children. `/t/shell` runs each payload as a script.
async fn start() -> (Cluster, NodeClient) {
    let own_flags = |name: &str| vec![format!("--label=host={name}")];
    let cluster = Cluster::with(Options {
        voters: 1,
        agents: 1,
        own_flags,
        ..Options::default()
    })
    .await;
    let is_raised = |row: &pando_protocol::view::ClusterRow| row.rules == Some(pando_supervision::RULES);
    wait_until("the rules", SOON, async || cluster.status().await, is_raised).await;
    let program = programs::folder().join("pando");
    let example = programs::folder().join("mail-worker");
    let folder = cluster.folder();
    let spec = format!(
        r#"
name = "t"
[[children]]
id = "shell"
command = [{program:?}, "work", "--", "sh"]
cwd = {folder:?}
place.require = ["host=n2"]
mailbox = {{ keep_results = "1h", handling_timeout = "1h" }}
[[children]]
id = "rust"
command = [{example:?}]
mailbox = {{ keep_results = "1h" }}
[[children]]
id = "sender"
command = ["sh", "-c", "echo $PANDO_NODE_SOCKET $PANDO_NODE_SECRET > access; exec sleep 999"]
cwd = {folder:?}
place.require = ["host=n2"]
"#
    );
    cluster.bring_up(&spec).await;
    let access = line_in(&cluster, "access").await;
    let (socket, secret) = access.split_once(' ').unwrap();
    let node = NodeClient::connect_to(socket, secret).await.unwrap();
    (cluster, node)
}

async fn line_in(cluster: &Cluster, file: &str) -> String {
    let read = async || fs::read_to_string(cluster.folder().join(file)).unwrap_or_default();
    wait_until(file, SOON, read, |text| text.ends_with('\n'))
        .await
        .trim()
        .into()
}

fn named(id: &str) -> NewMessage {
    NewMessage {
        id: Some(id.into()),
        ..NewMessage::of(id)
    }
}

#[tokio::test]
async fn a_cancel_kills_a_running_command_and_spares_its_worker() {
    let (cluster, node) = start().await;
    let script = NewMessage::of("echo $$ $PPID > running; exec sleep 999");
    let running = node.send("/t/shell", script).await.unwrap();
    let waiting = node.send("/t/shell", NewMessage::of("touch never")).await.unwrap();
    let pids = line_in(&cluster, "running").await;
    let (command, worker) = pids.split_once(' ').unwrap();
    assert_eq!(
        node.status("/t/shell", &running).await.unwrap().state,
        ReportedState::Running
    );
    for id in [&waiting, &running] {
        assert!(node.cancel("/t/shell", id).await.unwrap().cancelled);
    }

    let next = node.ask("/t/shell", NewMessage::of("printf $PPID"), SOON).await;
    assert_eq!(next, Ok(Some(worker.into())));
    assert!(!Path::new("/proc").join(command).exists());
    assert!(!cluster.folder().join("never").exists());
    assert_eq!(
        node.status("/t/shell", &running).await.unwrap().state,
        ReportedState::Cancelled
    );
    let mailbox = pando(&cluster, "mailbox t/shell --output json").json();
    assert_eq!(
        ["done", "purged", "charged"].map(|field| mailbox[field].as_u64().unwrap()),
        [1, 2, 0]
    );
}

#[tokio::test]
async fn a_child_learns_what_has_become_of_its_own_messages() {
    let (cluster, node) = start().await;
    let outcome = async |message| {
        let id = node.send("/t/rust", message).await.unwrap();
        let read = async || node.status("/t/rust", &id).await.unwrap();
        wait_until("its end", SOON, read, |status| !status.state.is_open()).await
    };
    assert_eq!(outcome(named("order")).await.reply.as_deref(), Some("handled order"));
    let dead = outcome(named("reject")).await;
    assert_eq!((dead.state, dead.failures.len()), (ReportedState::Dead, 1));
    let log = async || pando(&cluster, "logs t/rust").stdout;
    wait_until("the log", SOON, log, |log| {
        log.contains("message reject is rejected: nobody can do this")
    })
    .await;
    // JSON needs six bytes for each of these, both in the payload and in the reply.
    let largest = outcome(NewMessage::of(vec![1_u8; MAX_PAYLOAD - "handled ".len()])).await;
    assert_eq!(largest.reply.map(|reply| reply.len()), Some(MAX_PAYLOAD));

    pando(&cluster, "send t/rust x --id foreign --delay 1h").with_code(0);
    assert_eq!(
        node.status("/t/rust", "foreign").await.unwrap().state,
        ReportedState::Unknown
    );
    for id in ["foreign", "order", "reject"] {
        assert!(!node.cancel("/t/rust", id).await.unwrap().cancelled, "{id}");
    }
    assert_eq!(
        node.status("/t/missing", "a").await.unwrap_err().kind,
        ErrorKind::Refused
    );

    // Overlapping sends share a write, and each still learns whether a dead letter has its id.
    for ids in [["reject", "reject"].repeat(20), ["order", "reject"].repeat(20)] {
        let sent = join_all(ids.iter().map(|id| node.send_all("/t/rust", vec![named(id)], None))).await;
        for (id, sent) in ids.into_iter().zip(sent) {
            assert_eq!(sent.unwrap().known_as.dead, u64::from(id == "reject"));
        }
    }
}
