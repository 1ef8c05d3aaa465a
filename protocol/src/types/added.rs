//! Every field, spec key and command that was added, and the version of the rules that introduced it.
//!
//! The table of added fields is part of the codec, and its file, `types/codec/table.rs`, explains how to add a field.
//! This module exports that table, and adds the functions that find the feature of a whole request.

mod kinds;

pub use self::kinds::{beyond_protocol_1, of_change, of_observation};
pub use crate::types::codec::table::*;
