//! Prepares for an outage of DNS. It resolves the names of nodes before they are needed, and saves the answers.

use std::net::SocketAddr;
use std::time::Duration;

use pando_protocol::service::host_of;
use tokio::time::{Instant, sleep};

use super::{LOOKUP_LIMIT, hosts, hosts_file, resolve};
use crate::directory::Directory;
use crate::disk::Disk;

/// Each line of this file in the data folder has an address and a name.
const FILE: &str = "hosts";
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// The name of a node that nobody dials is resolved this often. In a cluster of 1,000 nodes, that makes about 300
/// lookups a second.
const REFRESH_EVERY: Duration = Duration::from_secs(3_600);
/// The same for a name that has never had an answer.
const RETRY_EVERY: Duration = Duration::from_secs(30);
/// A name is forgotten if it has not been looked up for this long, because no node has it any more.
const FORGET_AFTER: Duration = Duration::from_secs(86_400);

/// Loads the saved answers, and returns the task that keeps them current. Call it before the node dials.
#[expect(clippy::disallowed_methods, reason = "at the start of a node, before any lease")]
pub fn keep(directory: Directory, disk: Disk) -> impl Future<Output = ()> {
    let mut saved = std::fs::read_to_string(disk.folder().join(FILE)).unwrap_or_default();
    load(&saved);
    let loaded = Instant::now();
    async move {
        loop {
            sleep(CHECK_EVERY).await;
            for address in due_addresses(&directory) {
                _ = resolve(&address, LOOKUP_LIMIT).await;
            }
            hosts()
                .retain(|_, host| host.lookup.as_ref().map_or(loaded, |lookup| lookup.began).elapsed() < FORGET_AFTER);
            let current = text();
            if current != saved && !disk.is_full() && disk.replace(FILE, current.clone().into_bytes()).await.is_ok() {
                saved = current;
            }
        }
    }
}

fn due_addresses(directory: &Directory) -> Vec<String> {
    let members = directory.members();
    let routes = directory.routes().borrow().clone();
    let all = members.values().chain(routes.nodes.iter().map(|node| &node.address));
    all.filter(|address| address.parse::<SocketAddr>().is_err() && is_due(host_of(address)))
        .cloned()
        .collect()
}

fn is_due(name: &str) -> bool {
    let hosts = hosts();
    let Some(host) = hosts.get(name) else {
        return true;
    };
    let pause = if host.addresses.is_empty() {
        RETRY_EVERY
    } else {
        REFRESH_EVERY
    };
    host.lookup
        .as_ref()
        .is_none_or(|lookup| lookup.began.elapsed() >= pause)
}

fn load(text: &str) {
    let mut hosts = hosts();
    for (address, name) in hosts_file::parse(text) {
        let host = hosts.entry(name.to_owned()).or_default();
        host.addresses.push(SocketAddr::new(address, 0));
    }
}

fn text() -> String {
    let hosts = hosts();
    let answers = hosts
        .iter()
        .flat_map(|(name, host)| host.addresses.iter().map(move |address| (address.ip(), name.as_str())));
    hosts_file::text(answers)
}
