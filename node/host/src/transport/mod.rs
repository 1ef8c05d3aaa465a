//! What goes over the network between nodes, and how nodes meet clients.
//!
//! ```text
//!   UDP  server    accepts QUIC ──► IncomingStream { peer, channel, reader, writer } ──► whoever serves that channel
//!        peers     one connection for each (lane, node), dialled once for all who want it
//!        detour    a stream to a voter through another voter
//!   TCP  liveness  held connections whose closing says that a process died; obituaries
//!        obituary  the blocking other end of those, for the guard
//!   both credentials  the certificate that is shown, renewed while the node runs
//!        affiliation  the cluster id, which `greeting` compares on QUIC and `handshake_id` on TCP
//! ```
//!
//! Every connection is mutual TLS; what a peer may do is decided by whoever serves the channel.

pub mod affiliation;
pub mod credentials;
pub mod detour;
pub mod liveness;
pub mod node_port;
pub mod obituary;
pub mod peers;
mod round_trip;
pub mod server;
pub mod tcp;

pub use affiliation::Affiliation;
pub use credentials::Credentials;
pub use peers::{Lane, Peers};
pub use server::IncomingStream;

#[allow(missing_docs, clippy::disallowed_methods, reason = "only for tests")]
pub mod fixture;
mod greeting;
pub mod handshake_id;
mod handshakes;
