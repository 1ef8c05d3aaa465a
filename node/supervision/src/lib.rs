//! The rules of Pando decide what happens to a supervision tree after a crash, a node loss or an operator's command.
//!
//! ```text
//!   (Stamp, Command) ──► apply ──► Cluster'  +  Applied { outcome, events }
//!                                    │
//!                                    ├─► desired(node)      what should run there; plan: what its runner does
//!                                    ├─► next_deadline      when a tick is due
//!                                    └─► report             what people see
//! ```
//!
//! Each folder uses only those below it:
//!
//! ```text
//!   apply, report      commands and timers; what people see
//!   backup             a state without its nodes, and its way into another cluster
//!   parts, upgrade     the pieces of a snapshot; the switch to newer rules
//!   follow_ups         the work that follows from a change
//!   nodes              sessions, losses, shutdowns, drains and moves
//!   endings            the cause of an exit, and what the restart type says
//!   tree               specs, supervisors, strategies, escalation, recovery, updates and turns
//!   placement, mail    a node for each child; a worker for each message
//!   state              the data, its indexes and the questions about it
//! ```
//!
//! This crate uses no clock, randomness, I/O, async code, logging, hash maps or floats. So the same log gives the same
//! state, to the byte, on every machine. The rules start and stop no process themselves. Each runner compares
//! [`desired::desired`] with its processes and acts on the difference.
//!
//! # The version of the rules
//!
//! During an upgrade, voters of two builds apply one log. They must reach the same state, including the texts of events.
//! So any change of behavior after a release needs a higher [`RULES`], and applies only once the state has reached that
//! version. `versions.rs` names each such change, and says what happened before it.
//! `tests/supervision/recorded_logs.rs` replays logs of each version.

pub mod apply;
pub mod backup;
pub mod check;
pub mod command;
pub mod endings;
mod follow_ups;
pub mod instrumentation;
pub mod mail;
pub mod nodes;
pub mod parts;
pub mod placement;
pub mod report;
pub mod state;
pub mod tree;
mod upgrade;
mod versions;

pub use apply::{apply, next_deadline};
pub use cluster::Cluster;
pub use command::{
    Applied, Batch, Command, Done, EndProof, Event, EventKind, NumberFloor, Outcome, ReportedLeadership, Stamp,
};
pub use endings::exits::MAX_UNPAID;
pub use nodes::desired;
pub use state::cluster;
pub use versions::RULES;
