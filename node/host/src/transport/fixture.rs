//! Provides nodes on loopback with certificates of their own, for tests.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use pando_client::certs::Authority;
use pando_client::identity::{Identity, Role};
use pando_client::quic::{self, Tuning};
use quinn::Endpoint;
use rustix::net::{Shutdown, shutdown};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::Credentials;
use super::peers::Peers;
use super::server::{self, IncomingStream};

/// The time limit of a test step. Every step that works ends much sooner.
pub const LIMIT: Duration = Duration::from_secs(10);

/// A cluster's certificates.
pub struct Cluster {
    folder: TempDir,
    name: &'static str,
}

/// A node that only dials, and accepts no connections.
pub struct Dialler {
    pub identity: Identity,
    pub endpoint: Endpoint,
    pub tuning: Tuning,
}

/// A node that accepts, with a queue of four streams.
pub struct Node {
    pub address: String,
    pub streams: mpsc::Receiver<IncomingStream>,
    pub stop: CancellationToken,
    pub serving: JoinHandle<()>,
    pub peers: Peers,
}

impl Cluster {
    pub fn new(name: &'static str) -> Self {
        Self {
            folder: TempDir::new().unwrap(),
            name,
        }
    }

    pub fn folder(&self, name: &str, role: Role) -> PathBuf {
        let own = self.folder.path().join(format!("{name}-{role}"));
        if !own.exists() {
            self.authority().issue(&name.parse().unwrap(), role, &own).unwrap();
        }
        own
    }

    pub fn identity(&self, name: &str, role: Role) -> Identity {
        Identity::load(&self.folder(name, role)).unwrap()
    }

    pub fn credentials(&self, node: &str) -> Credentials {
        Credentials::fixed(self.identity(node, Role::Node))
    }

    pub fn authority(&self) -> Authority {
        Authority::create_or_load(self.folder.path(), self.name).unwrap()
    }

    pub fn dialler(&self, name: &str) -> Dialler {
        let identity = self.identity(name, Role::Node);
        let tuning = Tuning::lan();
        let endpoint = quic::bind_dialler(&identity, &tuning).unwrap().endpoint;
        Dialler {
            identity,
            endpoint,
            tuning,
        }
    }

    pub fn node(&self, name: &str) -> Node {
        self.node_at(name, &reusable_address().to_string())
    }

    pub fn node_at(&self, name: &str, address: &str) -> Node {
        let identity = self.identity(name, Role::Node);
        let endpoint = quic::bind(&identity, address.parse().unwrap(), &Tuning::lan())
            .unwrap()
            .endpoint;
        let address = endpoint.local_addr().unwrap().to_string();
        let (sender, streams) = mpsc::channel(4);
        let stop = CancellationToken::new();
        let credentials = Credentials::fixed(identity);
        let peers = Peers::new(endpoint.clone(), credentials.clone(), &Tuning::lan());
        let serving = tokio::spawn(server::serve(
            endpoint,
            credentials,
            Tuning::lan(),
            sender,
            stop.clone(),
        ));
        Node {
            address,
            streams,
            stop,
            serving,
            peers,
        }
    }
}

/// A free address that a node can open again after its restart. The kernel could lend a port of its own choice to
/// another test meanwhile. Each process has its own loopback address, and gives out each port once.
pub fn reusable_address() -> SocketAddr {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(10_000);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let next = || SocketAddr::from(([127, high + 1, middle, low], NEXT_PORT.fetch_add(1, Ordering::Relaxed)));
    std::iter::repeat_with(next)
        .take(1_000)
        .find(|address| is_free(&address.ip().to_string(), address.port()))
        .expect("a free port on loopback")
}

/// Whether UDP and TCP can bind this port now.
///
/// Another thread may start a process during the check. That process has a copy of each socket until its `exec`, so a socket
/// that is only closed could keep the port. A shutdown ends the listener in all copies. UDP has no such call, so the check
/// reads the kernel's tables.
pub fn is_free(host: &str, port: u16) -> bool {
    let table = |name: &str| std::fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default();
    let has_port = |name: &str| table(name).contains(&format!(":{port:04X} "));
    if has_port("udp") || has_port("udp6") {
        return false;
    }
    TcpListener::bind((host, port)).is_ok_and(|listener| shutdown(listener, Shutdown::Both).is_ok())
}
