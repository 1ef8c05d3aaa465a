//! Defines the address and certificate of the client of an HTTP connection.

use std::net::SocketAddr;

use pando_node_api::Caller;

/// The other end of a connection. Every request has it as an extension.
#[derive(Debug, Clone)]
pub struct HttpPeer {
    /// Where the connection comes from.
    pub address: SocketAddr,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
    /// The holder of the verified client certificate.
    pub certificate: Option<Caller>,
}
