//! Opens the port on which nodes reach each other, over UDP and TCP. Its sockets are real, or those of a simulator.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use pando_client::identity::Identity;
use pando_client::quic::{self, Bound, Tuning};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::either::Either;

use super::tcp;
use crate::simulated::{self, Connections, SimulatedStream};

/// A TCP connection between two nodes. The left variant is real, and the right one is simulated.
pub type NodeStream = Either<TcpStream, Box<dyn SimulatedStream>>;

/// The TCP port of a node.
#[derive(Debug)]
pub enum NodeListener {
    /// A socket of the kernel.
    Real(TcpListener),
    /// A port of a simulator.
    Simulated(Connections),
}

impl NodeListener {
    /// Listens on an address.
    pub fn open(address: SocketAddr) -> io::Result<Self> {
        match simulated::simulator() {
            Some(simulator) => Ok(Self::Simulated(simulator.listen())),
            None => tcp::listen(address).map(Self::Real),
        }
    }

    /// The next connection. This is cancel-safe.
    pub(super) async fn accept(&mut self) -> io::Result<(NodeStream, SocketAddr)> {
        match self {
            Self::Real(listener) => listener
                .accept()
                .await
                .map(|(socket, peer)| (Either::Left(socket), peer)),
            Self::Simulated(connections) => {
                let (stream, peer) = connections.recv().await.ok_or(io::ErrorKind::NotConnected)?;
                Ok((Either::Right(stream), peer))
            }
        }
    }
}

/// Opens the QUIC endpoint of a node.
pub fn bind(identity: &Identity, address: SocketAddr, tuning: &Tuning) -> io::Result<Bound> {
    let Some(simulator) = simulated::simulator() else {
        return quic::bind(identity, address, tuning);
    };
    let bound = quic::bind(identity, (Ipv4Addr::LOCALHOST, 0).into(), tuning)?;
    bound.endpoint.rebind_abstract(simulator.udp_socket())?;
    Ok(bound)
}

/// The address at which a node that listens on `listen` answers on its own machine. A socket on all IPv6 addresses also
/// takes IPv4.
pub fn local_address(mut listen: SocketAddr) -> String {
    if listen.ip().is_unspecified() {
        listen.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    listen.to_string()
}

/// Connects to the node at `host:port` over TCP.
pub async fn connect(address: &str) -> io::Result<NodeStream> {
    tcp::connect_with(address, connect_to).await
}

/// Connects to one address of a node over TCP.
pub(super) async fn connect_to(address: SocketAddr) -> io::Result<NodeStream> {
    if let Some(simulator) = simulated::simulator() {
        return simulator.connect(address).await.map(Either::Right);
    }
    let socket = tcp::connect_to(address).await?;
    socket.set_nodelay(true)?;
    Ok(Either::Left(socket))
}
