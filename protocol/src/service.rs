//! Where services run: the routes that nodes follow, and the rows that people see.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{Incarnation, NodeName, Path};

/// The services of a cluster with their ready workers. The leader derives them from its state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRoutes {
    /// The log index of that state. A node ignores routes that are older than the ones it has.
    pub index: u64,
    /// The services, in order of port.
    pub services: Vec<ServiceRoute>,
    /// All nodes, in order of name. The list is empty if there is no service.
    pub nodes: Vec<RouteNode>,
}

impl ServiceRoutes {
    /// The service with this port.
    pub fn service(&self, port: u16) -> Option<&ServiceRoute> {
        self.services.binary_search_by_key(&port, |service| service.address.port()).ok().map(|at| &self.services[at])
    }

    /// The node with this name.
    pub fn node(&self, name: &NodeName) -> Option<&RouteNode> {
        self.nodes.binary_search_by_key(&name, |node| &node.name).ok().map(|at| &self.nodes[at])
    }
}

/// One service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRoute {
    /// The child or pool.
    pub path: Path,
    /// Where the nodes listen.
    pub address: SocketAddr,
    /// The name of the workers' port.
    pub to: String,
    /// How long a new connection waits for a worker.
    pub wait: Duration,
    /// The runs that take new connections, each with the position of its node in [`ServiceRoutes::nodes`].
    pub workers: Vec<(Incarnation, u32)>,
}

/// A node that may send and receive forwarded connections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteNode {
    /// Its name.
    pub name: NodeName,
    /// `host:port` where it answers.
    pub address: String,
    /// How often it was lost. If the number rises, the connections to its children are dead.
    pub losses: u64,
}

/// Where one process runs and listens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct InstanceRow {
    /// The child or worker.
    pub path: Path,
    /// Its run, if it has one.
    pub incarnation: Option<Incarnation>,
    /// The node of that run.
    pub node: Option<NodeName>,
    /// The host name or IP address that the node advertises.
    pub host: Option<String>,
    /// Whether it is ready, is not stopping, and does not fail its liveness check.
    pub ready: bool,
    /// Its ports by name. An automatic port has no number before the start, or if the node does not answer.
    pub ports: BTreeMap<String, Option<u16>>,
    /// The name of the port that `$PORT` holds.
    pub main_port: Option<String>,
    /// The address of its service.
    pub service: Option<String>,
    /// The name of the port to which the service forwards.
    pub served_port: Option<String>,
}

/// A service address on which a node cannot listen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct UnservedAddress {
    /// The child or pool.
    pub path: Path,
    /// The address.
    pub address: String,
    /// The reason, and what to do.
    pub why: String,
}

impl fmt::Display for UnservedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot serve {} at {}: {}", self.path, self.address, self.why)
    }
}

/// The host of `host:port`. An IPv6 address keeps its brackets.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
