//! Raft: everything that names openraft.

pub mod bootstrap;
pub mod campaign;
pub mod config;
mod effort;
pub mod fatal;
pub mod leadership;
pub mod members;
pub mod neighbours;
pub mod network;
pub mod pace;
pub mod progress;
pub mod proposer;
pub mod questions;
pub mod raising;
pub mod runtime;
pub mod sealed;
pub mod service;
pub mod standing;
pub mod state_machine;
pub mod transfer;
pub mod types;
pub mod votes;
pub mod wire;

#[cfg(test)]
mod group;
#[cfg(test)]
mod memory;

/// Raft with the state machine of the node.
pub type Raft = openraft::Raft<types::Types, state_machine::StateMachine>;
