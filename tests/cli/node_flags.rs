//! Tests how `pando-node` reads its flags and environment variables.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command, Stdio};

use pando_tests::cluster::{Cluster, Options, SOON, free_address, free_socket};
use pando_tests::programs;
use pando_tests::wait::wait_until;

use super::{Ran, pando};

/// Node n1 of `cluster`, configured by variables alone.
fn node(cluster: &mut Cluster, advertise: &str) -> Command {
    let data = cluster.node("n1").data().with_file_name("own-data");
    let mut command = Command::new(programs::folder().join("pando-node"));
    command.args(["run", "--exit-with-stdin"]).current_dir(cluster.folder());
    command
        .env("PANDO_NODE_IDENTITY", data.with_file_name("identity"))
        .env("PANDO_NODE_DATA", data);
    command
        .env("PANDO_NODE_NAME", "n1")
        .env("PANDO_NODE_HTTP", "off")
        .env("PANDO_NODE_LISTEN", cluster.address("n1"));
    command
        .env("PANDO_NODE_ADVERTISE", advertise)
        .env("PANDO_NODE_VOTERS", format!(" n1 = {advertise}, "));
    command
}

/// Provides certificates and an address. Its own node does not run.
fn unstarted() -> Cluster {
    let mut cluster = Cluster::prepare(&Options {
        voters: 1,
        ..Options::default()
    });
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
        assert!(
            ran.stderr.contains(&variable) && ran.stderr.contains(advice),
            "{ran:#?}"
        );
    }
}

#[tokio::test]
async fn a_corrected_address_and_loosely_written_variables_work() {
    let mut cluster = unstarted();
    let mut wrong = start(&mut node(&mut cluster, &free_address("127.0.0.1")));
    let members = async || pando(&cluster, "cluster members");
    wait_until("the cluster to exist", SOON, members, |ran| {
        ran.code == Some(0) && ran.stdout.contains("voter")
    })
    .await;
    wrong.wait().unwrap();

    for name in ["ca.pem", "cert.pem", "key.pem"] {
        let file = cluster.node("n1").data().with_file_name("identity").join(name);
        fs::write(&file, format!("\u{feff}{}", fs::read_to_string(&file).unwrap())).unwrap();
    }
    let (address, log) = (cluster.address("n1").to_owned(), cluster.node("n1").log());
    let mut command = node(&mut cluster, &address);
    let empty = ["LABELS", "SLOTS", "NETWORK", "LEASE", "OTLP", "OTLP_SHARE"].map(|name| (name, ""));
    let loose = [
        ("LABEL", "zone=a, disk=ssd"),
        ("JOIN", "No"),
        ("LOG_SIZE", "64MiB"),
        ("SLOT", "3"),
    ];
    command.envs(
        empty
            .iter()
            .chain(&loose)
            .map(|(name, value)| (format!("PANDO_NODE_{name}"), value)),
    );
    let mut right = start(
        command
            .env("PANDO_LOG", "verbose")
            .stderr(fs::File::create(&log).unwrap()),
    );
    wait_until(
        "n1 to join",
        SOON,
        async || pando(&cluster, "node ls"),
        |ran| ran.stdout.contains("disk=ssd"),
    )
    .await;
    let member = async || pando(&cluster, "cluster members --output json").json()[0].clone();
    let member = wait_until("the new address", SOON, member, |member| member["address"] == address).await;
    assert_eq!(member["raft_id_text"], member["raft_id"].as_str().unwrap());
    right.wait().unwrap();
    let log = fs::read_to_string(log).unwrap();
    for expected in [
        "PANDO_NODE_SLOT is ignored",
        "\"verbose\" is ignored",
        "knows this node at",
        "is corrected",
    ] {
        assert!(log.contains(expected), "{expected}: {log}");
    }
}

#[tokio::test]
async fn other_users_cannot_read_the_data_of_a_new_or_an_earlier_node() {
    let mut cluster = Cluster::with(Options {
        voters: 1,
        ..Options::default()
    })
    .await;
    let data = cluster.node("n1").data();
    let rights_of_others = |name: &str| fs::metadata(data.join(name)).unwrap().mode() & 0o077;
    assert_eq!(["log", "logs"].map(rights_of_others), [0, 0]);
    assert_eq!(rights_of_others("work") & 0o066, 0);
    for (mode, left) in [(0o755, 0), (0o750, 0o050)] {
        cluster.node("n1").kill();
        fs::set_permissions(&data, PermissionsExt::from_mode(mode)).unwrap();
        for name in ["log", "logs", "files"] {
            fs::create_dir_all(data.join(name)).unwrap();
            fs::set_permissions(data.join(name), PermissionsExt::from_mode(0o755)).unwrap();
        }
        cluster.node("n1").start();
        let rights = async || ["log", "logs", "files"].map(rights_of_others);
        wait_until("closed folders", SOON, rights, |rights| *rights == [left; 3]).await;
    }
}

#[tokio::test]
async fn without_a_host_a_node_listens_on_both_families() {
    if std::net::UdpSocket::bind("[::1]:0").is_err() {
        return eprintln!("skipped: this machine has no IPv6");
    }
    let mut cluster = unstarted();
    let port = cluster.address("n1").rsplit(':').next().unwrap().to_owned();
    let address = format!("[::1]:{port}");
    let mut running = start(node(&mut cluster, &address).env("PANDO_NODE_LISTEN", format!(":{port}")));
    for endpoint in [address, format!("127.0.0.1:{port}")] {
        let nodes = async || pando(&cluster, &format!("node ls --endpoints {endpoint}"));
        wait_until("n1 to be up", SOON, nodes, |ran| {
            ran.code == Some(0) && ran.stdout.contains(" up ")
        })
        .await;
        TcpStream::connect(&endpoint).unwrap();
    }
    running.wait().unwrap();
}

#[tokio::test]
async fn systemd_gets_the_status_signs_of_life_and_the_priority_of_each_line() {
    let mut cluster = unstarted();
    let (address, log) = (cluster.address("n1").to_owned(), cluster.node("n1").log());
    let (socket, journal) = (cluster.folder().join("notify"), fs::File::create(&log).unwrap());
    let (systemd, stream) = (UnixDatagram::bind(&socket).unwrap(), journal.metadata().unwrap());
    systemd.set_read_timeout(Some(SOON)).unwrap();
    let mut command = node(&mut cluster, &address);
    command
        .env("NOTIFY_SOCKET", socket)
        .env("WATCHDOG_USEC", "2000000")
        .env("PANDO_NODE_SLOT", "3");
    let mut running = start(
        command
            .env("JOURNAL_STREAM", format!("{}:{}", stream.dev(), stream.ino()))
            .stderr(journal),
    );
    let wait_for = |words: &str| {
        let (mut buffer, end) = ([0; 1_024], std::time::Instant::now() + SOON);
        while !systemd
            .recv(&mut buffer)
            .map(|length| String::from_utf8_lossy(&buffer[..length]).contains(words))
            .expect(words)
        {
            assert!(std::time::Instant::now() < end, "{words}");
        }
    };
    [
        "READY=1\nWATCHDOG_USEC=2000000",
        "STATUS=node n1 is up; children: 0",
        "\nWATCHDOG=1",
    ]
    .into_iter()
    .for_each(wait_for);
    drop(running.stdin.take());
    wait_for("WATCHDOG_USEC=0");
    running.wait().unwrap();
    let log = fs::read_to_string(log).unwrap();
    assert!(log.starts_with("<4>pando-node: warning: PANDO_NODE_SLOT"), "{log}");
    assert!(
        log.lines()
            .any(|line| line.starts_with("<6>") && line.contains("the node starts")),
        "{log}"
    );
}

#[tokio::test]
async fn only_a_published_service_listens_beyond_its_loopback_address() {
    let ports = [free_socket().port(), free_socket().port()];
    let cluster = Cluster::with(Options {
        voters: 1,
        flags: vec![format!("--publish={}", ports[0])],
        ..Options::default()
    })
    .await;
    let child = |port| {
        format!("[[children]]\nid = 'p{port}'\ncommand = ['sleep', '600']\nports.a = 'auto'\nservice = {port}\n")
    };
    cluster
        .apply(&format!("name = 't'\n{}", ports.map(child).concat()))
        .await;
    let open_at = |host: &str| ports.map(|port| TcpStream::connect((host, port)).is_ok());
    wait_until(
        "both services",
        SOON,
        async || open_at("127.0.0.1"),
        |open| *open == [true; 2],
    )
    .await;
    assert_eq!(open_at("127.0.0.2"), [true, false]);
}
