//! Nodes: how they join, report, shut down, get drained and get lost.

pub mod cut_off;
pub mod desired;
mod dismissal;
pub(crate) mod drain;
mod every_node;
pub(crate) mod homes;
mod leadership;
mod leases;
mod loss;
pub(crate) mod moves;
mod penalties;
mod returns;
pub mod sessions;
mod shutdown;
mod stop_after;
mod suspects;
pub(crate) mod unproven;
pub(crate) mod unreachable;
