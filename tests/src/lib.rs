//! Provides the fixtures for the integration tests of Pando.
//!
//! [`cluster`] runs real `pando-node` processes on loopback. [`wait`] waits for a condition with a limit, and says what it last saw.
//! Nothing here sleeps for a state. The fixtures for the rules alone are in `pando-rules-harness`.

pub mod clock;
pub mod cluster;
pub mod commands;
pub mod disk;
pub mod lifetimes;
pub mod limits;
pub mod namespace;
pub mod needs;
pub mod network;
pub mod overload;
pub mod programs;
pub mod slow_disk;
pub mod terminal;
pub mod wait;

pub use pando_rules_harness::rules;
