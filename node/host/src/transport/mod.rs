//! Manages the connections between nodes, and those from clients.
//!
//! ```text
//!   UDP  server            accepts QUIC ──► IncomingStream ──► the code that serves its channel
//!        peers             dials one shared connection for each lane and node
//!        detour            carries a stream to a voter through another voter
//!   TCP  liveness          holds connections that close if a process dies, and receives obituaries
//!        obituary          sends obituaries with blocking calls, for the guard
//!   both credentials       holds the node's certificate, and reloads it after a renewal
//!        host_names        resolves the names of nodes, and remembers the answers for an outage of DNS
//!        revoked_nodes     knows which certificates of nodes are refused
//!        cluster_id_check  compares cluster ids, through `id_exchange` on QUIC and `handshake_id` on TCP
//! ```
//!
//! Every connection uses mutual TLS. The code that serves a channel decides what the peer may do.

pub mod cluster_id_check;
pub mod credentials;
pub mod detour;
pub mod host_names;
pub mod liveness;
pub mod node_port;
pub mod obituary;
pub mod peers;
mod revoked_nodes;
mod round_trip;
pub mod server;
pub mod tcp;

pub use cluster_id_check::ClusterIdCheck;
pub use credentials::Credentials;
pub use peers::{Lane, Peers};
pub use revoked_nodes::RevokedNodes;
pub use server::IncomingStream;

#[allow(missing_docs, clippy::disallowed_methods, reason = "only for tests")]
pub mod fixture;
pub mod handshake_id;
mod handshake_limits;
mod id_exchange;
