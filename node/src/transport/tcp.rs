//! TCP sockets between nodes, for both IPv4 and IPv6.

use std::io;
use std::net::SocketAddr;

use pando_protocol::client::addresses::first_to_answer;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};

/// Connections that may wait to be accepted.
const BACKLOG: u32 = 1_024;

/// Listens on an address. `[::]` includes IPv4, whatever the default of the machine is.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv6() { TcpSocket::new_v6()? } else { TcpSocket::new_v4()? };
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Connects to `host:port`. An address of the host that is silent does not hold up the others.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    let connected = first_to_answer(lookup_host(address).await?, TcpStream::connect).await;
    connected.unwrap_or_else(|| Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address")))
}
