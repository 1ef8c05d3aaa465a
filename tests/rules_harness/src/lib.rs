//! Runs the rules with fake runners and virtual time, and checks every step.
//!
//! [`rules`] simulates supervision, [`mail`] simulates mailboxes, and both check the [`invariants`].
//! This is a crate of its own so that a debug build can optimize it.

pub mod follow_ups;
pub mod invariants;
pub mod mail;
pub mod rules;
