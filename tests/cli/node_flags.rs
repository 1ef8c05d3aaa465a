//! The flags and variables of `pando-node` as people write them.

use std::fs;
use std::process::{Child, Command, Stdio};

use pando_tests::cluster::{Cluster, Options, SOON, free_address};
use pando_tests::programs;
use pando_tests::wait::wait_until;

use super::{Ran, pando};

/// Node n1 of `cluster`, configured by variables alone.
fn node(cluster: &mut Cluster, advertise: &str) -> Command {
    let data = cluster.node("n1").data().with_file_name("own-data");
    let mut command = Command::new(programs::folder().join("pando-node"));
    command.args(["run", "--exit-with-stdin"]).current_dir(cluster.folder());
    command.env("PANDO_NODE_IDENTITY", data.with_file_name("identity")).env("PANDO_NODE_DATA", data);
    command.env("PANDO_NODE_NAME", "n1").env("PANDO_NODE_HTTP", "off").env("PANDO_NODE_LISTEN", cluster.address("n1"));
    command.env("PANDO_NODE_ADVERTISE", advertise).env("PANDO_NODE_VOTERS", format!(" n1 = {advertise}, "));
    command
}

/// Provides certificates and an address. Its own node does not run.
fn unstarted() -> Cluster {
    let mut cluster = Cluster::prepare(&Options { voters: 1, ..Options::default() });
    cluster.node("n1").kill();
    cluster
}

fn start(command: &mut Command) -> Child {
    command.stdin(Stdio::piped()).spawn().unwrap()
}

#[tokio::test]
async fn a_bad_value_is_refused_with_its_variable_and_a_correction() {
    let mut cluster = unstarted();
    let address = cluster.address("n1").to_owned();
    for (variable, value, advice) in [
        ("ADVERTISE", "::1", "has no port: write [::1]:7400"),
        ("ADVERTISE", "http://127.0.0.1:7400", "without http://"),
        ("ADVERTISE", "0.0.0.0:7400", "own IP address"),
        ("ADVERTISE", "[::]:7400", "own IP address"),
        ("ADVERTISE", "127.0.0.1:0", "1 to 65535"),
        ("ADVERTISE", "127.0.0.256:7400", "no valid host"),
        ("ADVERTISE", ":7400", "no valid host"),
        ("VOTERS", "n1=127.0.0.1:1 n2=127.0.0.1:2", "commas"),
        ("DATA", "~/data", "not expanded"),
        ("JOIN", "perhaps", "true, yes"),
        ("LOG_SIZE", "large", "64MiB"),
        ("SLOTS", "0", "runs nothing"),
    ] {
        let variable = format!("PANDO_NODE_{variable}");
        let ran = Ran::of(&node(&mut cluster, &address).env(&variable, value).output().unwrap()).with_code(2);
        assert!(ran.stderr.contains(&variable) && ran.stderr.contains(advice), "{ran:#?}");
    }
}

#[tokio::test]
async fn a_corrected_address_and_loosely_written_variables_work() {
    let mut cluster = unstarted();
    let mut wrong = start(&mut node(&mut cluster, &free_address("127.0.0.1")));
    let members = async || pando(&cluster, "cluster members");
    wait_until("the cluster to exist", SOON, members, |ran| ran.code == Some(0) && ran.stdout.contains("voter")).await;
    wrong.wait().unwrap();

    for name in ["ca.pem", "cert.pem", "key.pem"] {
        let file = cluster.node("n1").data().with_file_name("identity").join(name);
        fs::write(&file, format!("\u{feff}{}", fs::read_to_string(&file).unwrap())).unwrap();
    }
    let (address, log) = (cluster.address("n1").to_owned(), cluster.node("n1").log());
    let mut command = node(&mut cluster, &address);
    let empty = ["LABELS", "SLOTS", "NETWORK", "LEASE", "OTLP", "OTLP_SHARE"].map(|name| (name, ""));
    let loose = [("LABEL", "zone=a, disk=ssd"), ("JOIN", "No"), ("LOG_SIZE", "64MiB"), ("SLOT", "3")];
    command.envs(empty.iter().chain(&loose).map(|(name, value)| (format!("PANDO_NODE_{name}"), value)));
    let mut right = start(command.env("PANDO_LOG", "verbose").stderr(fs::File::create(&log).unwrap()));
    wait_until("n1 to join", SOON, async || pando(&cluster, "node ls"), |ran| ran.stdout.contains("disk=ssd")).await;
    let member = async || pando(&cluster, "cluster members --output json").json()[0].clone();
    let member = wait_until("the new address", SOON, member, |member| member["address"] == address).await;
    assert_eq!(member["raft_id_text"], member["raft_id"].as_u64().unwrap().to_string());
    right.wait().unwrap();
    let log = fs::read_to_string(log).unwrap();
    for expected in ["PANDO_NODE_SLOT is ignored", "\"verbose\" is ignored", "knows this node at", "is corrected"] {
        assert!(log.contains(expected), "{expected}: {log}");
    }
}
