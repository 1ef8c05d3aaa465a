//! Lists the fields, spec keys and commands that later releases added, each with its version of the rules.
//! The rules are Pando's replicated state machine.
//!
//! This module re-exports the table in `types/codec/table.rs`, which explains how to add a field. It also has the
//! functions that find out which version a whole request needs.

mod kinds;

pub use self::kinds::{beyond_protocol_1, of_change, of_observation, of_values};
pub use crate::types::codec::table::*;
