//! Starts the three daemons of each compared system so that they find each other.

use std::array;
use std::fs;
use std::path::Path;
use std::process::Command;

use super::programs::Home;
use pando_tests::cluster::free_address;

/// Heartbeats and elections of etcd in milliseconds: the shortest time until an election that it takes are five heartbeats.
pub const SHORTEST_ELECTION: [&str; 4] = ["--heartbeat-interval", "20", "--election-timeout", "100"];

/// A daemon that is to be started.
#[derive(Debug)]
pub struct Member {
    /// Where clients find it.
    pub url: String,
    /// What starts it. The process stays the same.
    pub command: Command,
}

/// etcd, and further words for each.
pub fn etcd(home: &Home, program: &Path, further: &[&str]) -> [Member; 3] {
    let (for_clients, for_members) = (urls("http"), urls("http"));
    let cluster: Vec<_> = for_members
        .iter()
        .enumerate()
        .map(|(nth, url)| format!("{nth}={url}"))
        .collect();
    array::from_fn(|nth| {
        let (url, for_members) = (for_clients[nth].clone(), &for_members[nth]);
        let mut command = home.command(program);
        command.args(["--name", &nth.to_string(), "--data-dir", &format!("data-{nth}")]);
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        command.args([
            "--listen-peer-urls",
            for_members,
            "--initial-advertise-peer-urls",
            for_members,
        ]);
        command.args([
            "--initial-cluster",
            &cluster.join(","),
            "--quota-backend-bytes",
            "4294967296",
        ]);
        command
            .args([
                "--auto-compaction-mode",
                "periodic",
                "--auto-compaction-retention",
                "1m",
            ])
            .args(further);
        Member { url, command }
    })
}

/// NATS JetStream. A member is named as its URL ends, which is how its client finds it.
pub fn nats(home: &Home, program: &Path) -> [Member; 3] {
    let for_members = urls("nats");
    array::from_fn(|nth| {
        let address = free_address("127.0.0.1");
        let (host, port) = address.split_once(':').expect("a host and a port");
        let mut command = home.command(program);
        command.args(["--name", &address, "--addr", host, "--port", port]);
        command.args([
            "--jetstream",
            "--store_dir",
            &format!("data-{nth}"),
            "--cluster_name",
            "peers",
        ]);
        command.args(["--cluster", &for_members[nth], "--routes", &for_members.join(",")]);
        Member {
            url: format!("nats://{address}"),
            command,
        }
    })
}

/// NATS JetStream with a sync after each write.
///
/// # Errors
/// The installed version cannot do that.
pub fn synced_nats(home: &Home, program: &Path) -> Result<[Member; 3], String> {
    const FILE: &str = "synced.conf";
    fs::write(home.path().join(FILE), "jetstream { sync_interval: always }\n")
        .map_err(|error| format!("cannot write {FILE}: {error}"))?;
    home.output(home.command(program).args(["-t", "--config", FILE]))
        .map_err(|why| format!("it needs nats-server 2.10 or newer: {why}"))?;
    let mut members = nats(home, program);
    for member in &mut members {
        member.command.args(["--config", FILE]);
    }
    Ok(members)
}

/// RabbitMQ.
pub fn rabbit(home: &Home, program: &Path) -> [Member; 3] {
    // Beside the script that Debian puts before it, which would change the user.
    let program = fs::canonicalize(program)
        .unwrap_or_default()
        .with_file_name("rabbitmq-server");
    array::from_fn(|nth| {
        let (address, for_members) = (free_address("127.0.0.1"), free_address("127.0.0.1"));
        let port = |address: &str| address.rsplit(':').next().unwrap_or_default().to_owned();
        let folder = |of: &str| home.path().join(format!("{of}-{nth}"));
        let mut command = home.command(&program);
        command.env("RABBITMQ_NODENAME", format!("r{nth}@localhost"));
        command
            .env("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1")
            .env("RABBITMQ_NODE_PORT", port(&address));
        command.env("RABBITMQ_DIST_PORT", port(&for_members));
        command
            .env("RABBITMQ_MNESIA_BASE", folder("data"))
            .env("RABBITMQ_LOG_BASE", folder("log"));
        // What the machine has been told about RabbitMQ is not meant for this one.
        for file in [
            "CONF_ENV_FILE",
            "CONFIG_FILE",
            "ADVANCED_CONFIG_FILE",
            "ENABLED_PLUGINS_FILE",
        ] {
            command.env(format!("RABBITMQ_{file}"), home.path().join("none"));
        }
        // With input, which it does not get, the script becomes the daemon instead of waiting for it.
        command.env("RABBITMQ_ALLOW_INPUT", "1").arg("-noinput");
        command.args(["-kernel", "inet_dist_use_interface", "{127,0,0,1}"]);
        command.args([
            "-rabbit",
            "cluster_nodes",
            "{['r0@localhost','r1@localhost','r2@localhost'],disc}",
        ]);
        Member {
            url: format!("amqp://{address}/%2f"),
            command,
        }
    })
}

fn urls(scheme: &str) -> [String; 3] {
    array::from_fn(|_| format!("{scheme}://{}", free_address("127.0.0.1")))
}
