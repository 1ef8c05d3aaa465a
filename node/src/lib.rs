//! Assembles the node of a Pando cluster. This crate reads the flags, connects the parts, and shuts them down in order.
//!
//! ```text
//!   frontends             HTTP, the web page, services, metrics
//!   api                   the calls of clients
//!   consensus | runner    the replicated state | the lease and the children of this node
//!   host                  threads, disk, memory, connections
//!   guard | telemetry     the processes that start and kill children | traces and samples
//! ```
//!
//! Each part is a crate that uses only those below it. [`node::run`] builds them and connects them with handles and
//! channels.

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        clippy::disallowed_types,
        reason = "a test keeps no lease"
    )
)]

mod cluster_id;
pub mod config;
mod confinement;
mod former_cluster;
#[cfg(test)]
mod golden;
pub mod handover;
pub mod host;
mod logging;
pub mod node;
pub mod number_floor;
pub mod program;
mod resources;
#[cfg(test)]
mod session_tests;
mod stopped_voter;
mod stream_router;
mod systemd;
pub mod voter;
