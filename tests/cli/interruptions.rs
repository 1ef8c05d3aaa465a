//! Tests how upgrades and drains wait for running work, and warn before they interrupt it.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;
use std::process::Stdio;

use pando_tests::cluster::{Cluster, SOON, free_socket};
use pando_tests::needs;
use pando_tests::wait::wait_until;

use super::exec::start_until_input_ends;
use super::handover::{Installation, new_program};
use super::{Ran, pando};

const SERVER: &str = r#"
import os, socket
listener, clients = socket.create_server(("127.0.0.1", int(os.environ["PORT"]))), []
while True:
    clients.append(listener.accept()[0])
    clients[-1].send(b"!")
"#;

/// Runs a command that must wait for `awaited`, and succeed without a warning after `finish`.
fn waits_for(cluster: &Cluster, words: &[&str], awaited: &str, finish: impl FnOnce()) {
    let mut command = cluster.cli_command(words);
    let mut upgrade = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(upgrade.stderr.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert!(lines.any(|line| line.contains("waiting for jobs") && line.contains(awaited)));
    finish();
    assert_eq!(lines.find(|line| line.contains("warning")), None);
    assert!(upgrade.wait().unwrap().success());
}

#[tokio::test]
async fn upgrading_a_node_with_open_connections_waits_for_jobs_on_other_nodes_until_the_timeout() {
    if !needs::programs(&["python3"]) {
        return;
    }
    let (installation, cluster) = Installation::with_cluster(1, 1).await;
    let address = free_socket();
    let server = format!(
        "place.node = 'n2'\nports.main = 'auto'\nservice = {{ port = {}, wait = '60s' }}\ncommand = ['python3', '-c', {SERVER:?}]",
        address.port()
    );
    cluster
        .bring_up(&format!("name = 't'\n[[children]]\nid = 'db'\n{server}"))
        .await;
    let job = "job = true\nplace.node = 'n1'\ncommand = ['sh', '-c', 'until test -e finish; do sleep 0.05; done']";
    cluster
        .apply(&format!(
            "name = 'j'\n[[children]]\nid = 'dump'\n{job}\ncwd = {:?}",
            cluster.folder()
        ))
        .await;
    let job = wait_until(
        "the job",
        SOON,
        async || cluster.row("/j/dump").await,
        |row| row.pid.is_some(),
    )
    .await;
    let connect = async || {
        let connected = wait_until("the service", SOON, async || TcpStream::connect(address), Result::is_ok).await;
        let mut client = connected.unwrap();
        client.read_exact(&mut [0]).unwrap();
        client
    };

    installation.install(&new_program());
    let _clients = [connect().await, connect().await];
    let ran = pando(&cluster, "node upgrade n2 --timeout 15s").with_code(0);
    assert!(
        ran.stdout.contains("n2 will reset 2 open connections to /t/db"),
        "{ran:#?}"
    );
    assert!(ran.stdout.contains("could break: /j/dump"), "{ran:#?}");
    assert!(
        ran.stderr
            .contains("may reset connections of these running jobs and tasks: /j/dump"),
        "{ran:#?}"
    );

    installation.install(env!("CARGO_BIN_EXE_other-node").as_ref());
    let _client = connect().await;
    let mut in_job = cluster.cli_command(&["node", "upgrade", "n2"]);
    in_job
        .env("PANDO_NODE", "n1")
        .env("PANDO_INCARNATION", job.incarnation.unwrap().0.to_string());
    let said = Ran::of(&in_job.output().unwrap()).with_code(0).stdout;
    assert!(
        said.contains("1 open connection to") && !said.contains("could break"),
        "{said}"
    );

    installation.install(&new_program());
    let _client = connect().await;
    waits_for(&cluster, &["node", "upgrade", "n2", "--restart"], "/j/dump", || {
        fs::write(cluster.folder().join("finish"), "").unwrap();
    });
}

#[tokio::test]
async fn an_upgrade_in_place_and_one_with_a_restart_both_wait_for_a_pando_exec_on_the_node() {
    let (installation, cluster) = Installation::with_cluster(1, 0).await;
    // A child with this name is no task.
    cluster
        .bring_up(&pando_tests::cluster::sleepers("name = 't'", &["task", "a"]))
        .await;
    installation.install(&new_program());
    for words in [&["node", "upgrade", "n1"][..], &["node", "upgrade", "n1", "--restart"]] {
        let mut exec = start_until_input_ends(&cluster, "default");
        waits_for(&cluster, words, "/exec-", || assert!(exec.wait().unwrap().success()));
    }
}

#[tokio::test]
async fn a_drain_and_a_restart_name_the_children_that_may_be_killed_too_early() {
    let (installation, cluster) = Installation::with_cluster(1, 0).await;
    let trees: [(&str, &[&str]); 5] = [
        ("long", &["", "shutdown = '5m'\ncount = 1"]),
        ("fits", &["shutdown = '20s'", ""]),
        ("order", &["shutdown = '20s'", "shutdown = '20s'"]),
        ("needed", &["shutdown = '28s'"]),
        ("user", &["after = ['/needed/c0']"]),
    ];
    for (tree, children) in trees {
        let mut spec = format!("name = '{tree}'");
        for (at, keys) in children.iter().enumerate() {
            spec += &format!("\n[[children]]\nid = 'c{at}'\ncommand = ['sleep', '1000']\nplace.stay = true\n{keys}");
        }
        cluster.bring_up(&spec).await;
    }
    installation.install(&new_program());
    for line in [
        "node drain n1 --no-wait",
        "node drain n1 --allow-staying",
        "node upgrade n1 --restart",
    ] {
        let said = pando(&cluster, line).with_code(0).stderr;
        assert!(said.contains("is over: /long/c1/0, /needed/c0, /order/c0;"), "{said}");
    }
}
