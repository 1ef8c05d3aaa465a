//! Finds nodes whose TCP port is blocked.
//! It also remembers the nodes to which a connection has failed, so that connections to a service go to other nodes
//! first.
//!
//! The leader tries the ports of the other nodes in turn. Every node tries a port again after a connection to it has
//! failed.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use pando_node_host::transport::{Lane, Peers};
use pando_protocol::ids::NodeName;
use tokio::time::{Instant, timeout};

use super::{TroubleKind, Troubles};
use crate::control::Control;

/// The pause between two tries of a failing node.
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// The interval at which the leader tests whether the TCP ports of other nodes are blocked. It tests only a few nodes
/// each time, and goes through all of them in rotation.
const SURVEY_EVERY: Duration = Duration::from_secs(5);
const SURVEYED_AT_ONCE: usize = 8;
/// A port counts as blocked after this many failures in a row. A single failure may come from a lost packet or a
/// starting node.
const FAILURES: u32 = 3;
/// After a connection to a node has failed, other nodes are preferred for at least this long, even if a test connection
/// to it succeeds. Such a success proves little, because the kernel accepts connections even if the node hangs.
const SHORTEST_PAUSE: Duration = Duration::from_secs(5);

/// The nodes to which a TCP connection has failed. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct FailingNodes(Arc<Mutex<BTreeMap<NodeName, FailingNode>>>);

#[derive(Debug, Clone)]
struct FailingNode {
    address: String,
    since: Instant,
    /// The number of consecutive attempts in which the node answered over UDP, but not over TCP.
    blocked: u32,
}

impl FailingNodes {
    /// Notes that a connection to this node has failed.
    pub fn add(&self, node: &NodeName, address: &str) {
        let failing = || FailingNode {
            address: address.into(),
            since: Instant::now(),
            blocked: 0,
        };
        self.nodes().entry(node.clone()).or_insert_with(failing).address = address.into();
    }

    /// Notes that this node has answered over TCP.
    pub fn remove(&self, node: &NodeName) {
        self.nodes().remove(node);
    }

    /// Whether a connection to this node has failed recently, so that other nodes should be tried first.
    pub fn contains(&self, node: &NodeName) -> bool {
        self.nodes().contains_key(node)
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<NodeName, FailingNode>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Regularly connects to the TCP ports of other nodes, and records the blocked ones in `troubles`. This never returns.
///
/// The leader tests all nodes in rotation. Any node also retests the nodes to which a connection has failed, as long as
/// `is_used` says that they run a service.
pub async fn check(
    own: NodeName,
    control: Option<Control>,
    is_used: impl Fn(&NodeName) -> bool,
    troubles: Troubles,
    peers: Peers,
    dial: Duration,
) {
    let failing = &troubles.failing;
    let mut surveyed = Instant::now();
    let mut last = None;
    loop {
        tokio::time::sleep(RETRY_EVERY).await;
        let leading = control.as_ref().filter(|control| control.leads());
        let nodes = leading
            .map(|control| control.published.borrow().cluster.nodes.clone())
            .unwrap_or_default();
        failing
            .nodes()
            .retain(|name, _| is_used(name) || nodes.get(name).is_some_and(|node| node.current.is_some()));
        let mut due: BTreeMap<_, _> = failing
            .nodes()
            .iter()
            .map(|(name, node)| (name.clone(), node.address.clone()))
            .collect();
        if surveyed.elapsed() >= SURVEY_EVERY {
            surveyed = Instant::now();
            let rest = nodes.range((last.take().map_or(Unbounded, Excluded), Unbounded::<NodeName>));
            let up = rest.filter(|(name, node)| **name != own && node.current.is_some());
            let next: Vec<_> = up
                .take(SURVEYED_AT_ONCE)
                .map(|(name, node)| (name.clone(), node.address.clone()))
                .collect();
            last = next.get(SURVEYED_AT_ONCE - 1).map(|(name, _)| name.clone());
            due.extend(next);
        }
        join_all(
            due.iter()
                .map(|(name, address)| try_port(failing, &peers, name, address, dial)),
        )
        .await;
        let message = |name: &NodeName, node: &FailingNode| {
            format!(
                "{own} reaches {name} over UDP, but not on its TCP port {}",
                node.address
            )
        };
        let all = failing.nodes().clone();
        let blocked = all.iter().filter(|(_, node)| node.blocked >= FAILURES);
        troubles.set(
            TroubleKind::TcpBlocked,
            blocked.map(|(name, node)| (name.clone(), message(name, node))),
        );
    }
}

async fn try_port(failing: &FailingNodes, peers: &Peers, name: &NodeName, address: &str, dial: Duration) {
    if let Ok(Ok(_)) = timeout(dial, pando_node_host::transport::node_port::connect(address)).await {
        failing
            .nodes()
            .retain(|other, node| other != name || node.since.elapsed() < SHORTEST_PAUSE);
        failing.nodes().entry(name.clone()).and_modify(|node| node.blocked = 0);
        return;
    }
    failing.add(name, address);
    let answers = peers.round_trip(Lane::Call, name, address, dial).await;
    failing
        .nodes()
        .entry(name.clone())
        .and_modify(|node| node.blocked = if answers { node.blocked + 1 } else { 0 });
}
