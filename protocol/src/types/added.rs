//! Lists the fields and spec keys that later releases added, each with its version of the rules.
//! The rules are Pando's replicated state machine.
//!
//! This module re-exports the table in `types/codec/table.rs`, which explains how to add a field.

pub use crate::types::codec::table::*;

/// The version of the rules of the previous release. Older versions only replay stored logs: a leader raises the rules
/// to this one before it writes anything else, and a node that does not know it gets no session.
pub const OLDEST_LIVE_RULES: u32 = 10;

/// What to do with a cluster whose rules are below [`OLDEST_LIVE_RULES`].
pub const OLD_CLUSTER_ADVICE: &str =
    "upgrade the cluster to 0.10 first, or stop all nodes, install this release on each, and start them again";
