//! The replicated state, its indexes, and the questions that several subjects ask about it.

mod abilities;
pub mod clients;
pub mod cluster;
pub(crate) mod colocated;
pub mod deferred;
mod files;
pub mod gates;
pub(crate) mod groups;
pub mod history;
pub(crate) mod index;
pub mod intensity;
pub(crate) mod mailbox;
pub mod nearest;
pub mod numbered;
pub(crate) mod policies;
pub(crate) mod queries;
pub(crate) mod replies;
pub mod restore;
pub mod rollouts;
pub mod schedules;
pub(crate) mod sharing;
pub mod spec_history;
pub(crate) mod steps;
pub(crate) mod subtree;
pub mod suspicion;
pub(crate) mod text;
pub mod transition;
