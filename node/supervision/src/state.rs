//! The replicated state, its indexes and its snapshots.

pub mod change;
pub mod cluster;
pub mod deferred;
pub(crate) mod index;
pub mod leadership;
pub mod numbered;
pub mod parts;
pub(crate) mod replies;
pub(crate) mod sharing;
pub(crate) mod steps;
pub(crate) mod subtree;
