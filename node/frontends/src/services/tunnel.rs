//! Implements a TLS connection between two nodes.
//! It carries one forwarded connection at a time, and is then used again.
//!
//! ```text
//!   entry ── mark, handshake ──►          once
//!         ── run, port name, client ──►   for each connection
//!         ◄── 1: connected, 0: not ──
//!         ◄══ chunks ══►                  until both directions have ended
//! ```

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pando_client::identity::Identity;
use pando_node_host::transport::liveness::{self, TUNNEL_MARK, enable_keepalive, verified};
use pando_node_host::transport::{handshake_id, tcp};
use pando_node_runner::children::ClientAddresses;
use pando_protocol::ids::{ClusterId, Incarnation, NodeName};
use pando_protocol::service::RouteNode;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_rustls::{TlsConnector, TlsStream};

use super::buffer::BufferedSocket;
use super::pump::read_chunk;

/// An unused tunnel is closed after one to two times this long.
pub const SPARE_FOR: Duration = Duration::from_secs(5);
/// A node keeps at most this many unused tunnels.
const MOST_SPARE: usize = 256;

pub type Tunnel = Box<TlsStream<BufferedSocket>>;

pub fn socket(tunnel: &Tunnel) -> &TcpStream {
    tunnel.get_ref().0.socket()
}

pub async fn dial(node: &RouteNode, identity: &Identity, cluster: Option<ClusterId>) -> io::Result<Tunnel> {
    let mut socket = tcp::connect_to_node(&node.address).await?;
    socket.set_nodelay(true)?;
    enable_keepalive(&socket)?;
    socket.write_u8(TUNNEL_MARK).await?;
    let name = ServerName::try_from(identity.server_name(&node.name)).map_err(io::Error::other)?;
    let stream = TlsConnector::from(handshake_id::client(identity, cluster))
        .connect(name, BufferedSocket::new(socket))
        .await?;
    Ok(Box::new(stream.into()))
}

/// Returns the tunnel and the node that has dialled it.
pub async fn accept(
    mut socket: TcpStream,
    identity: &Identity,
    cluster: Option<ClusterId>,
) -> io::Result<(Tunnel, NodeName)> {
    let _mark = socket.read_u8().await?;
    let stream = liveness::accept(identity, cluster, BufferedSocket::new(socket)).await?;
    let peer = verified(&stream, identity.cluster())?;
    Ok((Box::new(stream.into()), peer))
}

/// Asks the other node to connect to a port of a run. Returns whether it did. The addresses of the client follow the name
/// of the port after a blank.
pub async fn request(
    tunnel: &mut Tunnel,
    run: Incarnation,
    port: &str,
    client: Option<ClientAddresses>,
) -> io::Result<bool> {
    let port = client.map_or_else(|| port.to_owned(), |client| format!("{port} {client}"));
    let run = run.0.to_be_bytes();
    let length = u16::try_from(run.len() + port.len()).map_err(io::Error::other)?;
    tunnel
        .write_all(&[&length.to_be_bytes()[..], &run, port.as_bytes()].concat())
        .await?;
    tunnel.flush().await?;
    Ok(tunnel.read_u8().await? == 1)
}

pub async fn next_request(tunnel: &mut Tunnel) -> io::Result<(Incarnation, String, Option<ClientAddresses>)> {
    let chunk = read_chunk(tunnel).await?;
    let (run, port) = chunk
        .as_ref()
        .and_then(|chunk| chunk.data().split_first_chunk())
        .ok_or(io::ErrorKind::InvalidData)?;
    let run = Incarnation(u64::from_be_bytes(*run));
    let text = String::from_utf8_lossy(port);
    Ok(match text.split_once(' ') {
        Some((port, client)) => (run, port.into(), Some(ClientAddresses::parse(client)?)),
        None => (run, text.into_owned(), None),
    })
}

pub async fn answer(tunnel: &mut Tunnel, is_connected: bool) -> io::Result<()> {
    tunnel.write_u8(is_connected.into()).await?;
    tunnel.flush().await
}

/// Limits the handshakes with each node. After a failover all waiting clients need a tunnel at once. If they queue up,
/// the first ones are served early, and the later ones can use their tunnels.
pub struct HandshakePermits {
    nodes: Mutex<BTreeMap<NodeName, Arc<Semaphore>>>,
    at_once: usize,
}

impl HandshakePermits {
    /// A slow network, which has a long time to `dial`, needs more handshakes under way: 8 in a LAN, and 53 in a WAN.
    pub fn new(dial: Duration) -> Self {
        Self {
            nodes: Mutex::default(),
            at_once: (dial.as_millis() as usize / 75).max(1),
        }
    }

    pub fn with(&self, node: &NodeName) -> Arc<Semaphore> {
        let mut nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        nodes
            .entry(node.clone())
            .or_insert_with(|| Arc::new(Semaphore::new(self.at_once)))
            .clone()
    }
}

/// The tunnels that wait for their next connection, the newest last.
pub struct SpareTunnels {
    tunnels: Mutex<Vec<SpareTunnel>>,
    most: usize,
}

struct SpareTunnel {
    node: NodeName,
    since: Instant,
    tunnel: Tunnel,
}

impl SpareTunnels {
    pub fn new(most: usize) -> Self {
        Self {
            tunnels: Mutex::default(),
            most: most.min(MOST_SPARE),
        }
    }

    pub fn take(&self, node: &NodeName) -> Option<Tunnel> {
        let mut tunnels = self.tunnels();
        let newest = tunnels.iter().rposition(|spare| spare.node == *node)?;
        Some(tunnels.remove(newest).tunnel)
    }

    pub fn put(&self, node: &NodeName, tunnel: Tunnel) {
        let mut tunnels = self.tunnels();
        tunnels.push(SpareTunnel {
            node: node.clone(),
            since: Instant::now(),
            tunnel,
        });
        if tunnels.len() > self.most {
            tunnels.remove(0);
        }
    }

    pub fn close_old(&self) {
        self.tunnels().retain(|spare| spare.since.elapsed() < SPARE_FOR);
    }

    pub fn is_empty(&self) -> bool {
        self.tunnels().is_empty()
    }

    fn tunnels(&self) -> MutexGuard<'_, Vec<SpareTunnel>> {
        self.tunnels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
