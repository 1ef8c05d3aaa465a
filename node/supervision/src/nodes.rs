//! Nodes: how they join, report, shut down, get drained and get lost.

pub mod desired;
mod dismissal;
pub(crate) mod drain;
mod leadership;
mod loss;
pub(crate) mod moves;
pub mod sessions;
mod shutdown;
mod suspects;
pub(crate) mod unreachable;
