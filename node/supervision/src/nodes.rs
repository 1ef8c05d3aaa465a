//! Nodes: how they join, report, shut down, get drained and get lost.

pub mod desired;
pub(crate) mod drain;
mod loss;
pub mod sessions;
mod shutdown;
pub(crate) mod unreachable;
