//! Nodes: how they join, report, shut down, get drained and get lost.

pub mod desired;
pub(crate) mod drain;
pub mod sessions;
pub(crate) mod unreachable;
