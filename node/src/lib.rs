//! The node of a Pando cluster: the control plane of a voter, and the runner that every node has.
//!
//! ```text
//!   transport ─┬─ raft streams ──► raft ──► storage          control: the handle to it all
//!              ├─ clients ───────► api ───► control
//!              ├─ sessions ──────► sessions ─► control       the leader's half
//!              └─ voters ◄─ runner ──► guard ──► reapers      the node's half
//! ```
//!
//! The rooms `raft`, `runner`, `api` and `sessions` do not reach into one another: [`node::run`] builds them and connects
//! them with handles and channels.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a test keeps no lease"))]

pub mod api;
pub mod builds;
pub mod cgroups;
mod cluster_id;
pub mod config;
pub mod control;
pub mod directory;
pub mod disk;
mod doors;
pub mod files;
pub mod freshness;
#[cfg(test)]
mod golden;
pub mod guard;
pub mod http;
pub mod instruments;
pub mod launcher;
pub mod local;
mod logging;
pub mod memory;
pub mod node;
pub mod peer;
pub mod program;
pub mod raft;
pub mod read_queue;
pub mod runner;
pub mod schedules;
pub mod services;
pub mod sessions;
pub mod storage;
mod survivor;
mod systemd;
pub mod telemetry;
mod threads;
pub mod traces;
pub mod transport;
pub mod troubles;
pub mod upgrade;
pub mod voter;
pub mod wakeups;
pub mod web;
