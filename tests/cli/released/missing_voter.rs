//! The data of each release opens although one of its three voters is missing.

use std::fs;
use std::os::unix::fs::symlink;

use pando_client::Client;
use pando_client::certs::Authority;
use pando_client::identity::{Identity, Role};
use pando_protocol::message::Query;
use pando_tests::cluster::{NodeProcess, SHIPPED_LOGS, SOON, Timers, name, path, sleepers};
use pando_tests::wait::wait_until;
use serde_json::Value;
use tempfile::TempDir;

use super::super::Ran;
use super::super::dev::run;
use super::answers::Answers;
use super::archive::{shown, shown_rows, unpacked};
use super::dev_cluster::{address_of, has_own_network, nodes_of, renew_certificates, voters_of};
use super::rows::text_of;
use super::stored;

/// Other tests run all stored children. A few are enough here, and take little time.
const SLOTS: u32 = 4;

#[tokio::test]
async fn two_voters_of_release_0_2_serve() {
    if !has_own_network() {
        return;
    }
    let folder = unpacked("d9f8942");
    issue_certificates(&folder);
    let cluster = TwoVoters::start(&folder, "n1");
    stored::assert_dead_letters(&folder, &cluster.client).await;
    cluster.assert_serves().await;
    cluster.stop();
}

#[tokio::test]
async fn two_voters_of_release_0_6_serve() {
    assert_two_voters_serve("32b8368").await;
}

#[tokio::test]
async fn two_voters_of_release_0_7_serve() {
    assert_two_voters_serve("941eb369").await;
}

#[tokio::test]
async fn two_voters_of_release_0_8_serve() {
    assert_two_voters_serve("33ffd81e").await;
}

#[tokio::test]
async fn two_voters_of_release_0_9_serve() {
    assert_two_voters_serve("0bbb8a21").await;
}

#[tokio::test]
async fn two_voters_of_release_0_10_serve() {
    assert_two_voters_serve("7ffcb0ad").await;
}

/// The last leader is the missing voter, because it had the longest log.
async fn assert_two_voters_serve(release: &str) {
    if !has_own_network() {
        return;
    }
    let folder = unpacked(release);
    renew_certificates(&folder);
    let then = shown(&folder, "cluster.json").remove(0);
    let cluster = TwoVoters::start(&folder, text_of(&then, "leader"));
    stored::assert_content(&folder, &cluster.client).await;
    cluster.assert_serves().await;
    cluster.stop();
}

/// The archive of release 0.2 has no certificates.
fn issue_certificates(folder: &TempDir) {
    let data = folder.path().join("data");
    let authority = Authority::create_or_load(&data.join("ca"), "dev").unwrap();
    for (holder, role) in [
        ("n1", Role::Node),
        ("n2", Role::Node),
        ("n3", Role::Node),
        ("admin", Role::Admin),
    ] {
        let identity = data.join("identities").join(holder);
        authority.issue(&name(holder), role, &identity).unwrap();
    }
}

/// Two running voters of an archive.
struct TwoVoters<'f> {
    folder: &'f TempDir,
    nodes: Vec<NodeProcess>,
    client: Client,
}

impl<'f> TwoVoters<'f> {
    fn start(folder: &'f TempDir, missing: &str) -> Self {
        let data = folder.path().join("data");
        let mut nodes = Vec::new();
        for plan in nodes_of(&data).iter().filter(|plan| plan["name"] != missing) {
            let voter = text_of(plan, "name");
            let home = data.join(voter);
            symlink(data.join("identities").join(voter), home.join("identity")).unwrap();
            let mut node = NodeProcess::new(
                name(voter),
                home,
                address_of(plan),
                &voters_of(&data),
                Timers::PATIENT.flags(),
            );
            node.set_flag(&format!("--slots={SLOTS}"));
            node.set_logs(SHIPPED_LOGS);
            node.start();
            nodes.push(node);
        }
        let endpoints = nodes.iter().map(|node| node.address().to_owned()).collect();
        let client = Client::new(Identity::load(&data.join("identities/admin")).unwrap(), endpoints).unwrap();
        Self { folder, nodes, client }
    }

    /// Checks that the voters have the old events and members, run children, and accept a write.
    async fn assert_serves(&self) {
        let tree = async || self.client.ask(Query::Tree(None)).await.as_array().unwrap().clone();
        let runs = |row: &Value| row["kind"] == "process" && row["state"] == "running";
        let now = wait_until("a running child", SOON, tree, |rows| rows.iter().any(runs)).await;
        for then in shown_rows(self.folder, "tree.json") {
            // A pool on every node has children only on the nodes that run.
            let member = text_of(&then, "path");
            let is_of_one_node = ["/n1", "/n2", "/n3"].iter().any(|node| member.ends_with(node));
            assert!(
                is_of_one_node || now.iter().any(|row| row["path"] == member),
                "{member}"
            );
        }
        stored::assert_events(self.folder, &self.pando("events --after 0 --output json").json_lines());

        fs::write(self.folder.path().join("new.toml"), sleepers("name = 'new'", &["one"])).unwrap();
        self.pando("apply new.toml");
        let written = self.client.ask(Query::Tree(Some(path("/new/one")))).await;
        assert_eq!(written[0]["path"], "/new/one");
        // Nobody knows the version of the missing voter, so the rules are raised only to the oldest live version.
        assert_eq!(
            self.client.ask(Query::Cluster).await["rules"],
            pando_protocol::added::OLDEST_LIVE_RULES
        );
    }

    fn pando(&self, line: &str) -> Ran {
        let endpoints: Vec<_> = self.nodes.iter().map(NodeProcess::address).collect();
        let target = format!("--identity data/identities/admin --endpoints {}", endpoints.join(","));
        run(self.folder.path(), &format!("{target} {line}")).with_code(0)
    }

    fn stop(mut self) {
        self.nodes.iter_mut().for_each(NodeProcess::kill);
        self.nodes.iter().for_each(NodeProcess::wait_for_guard);
    }
}
