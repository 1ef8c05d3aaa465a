//! Every field, spec key and command that was added, and the version of the rules that brought it.
//!
//! The messages and the codec use `table`, which says how to add a field. `kinds` looks at the messages, so it is above them.

mod field;
mod kinds;
pub(crate) mod table;

pub use self::kinds::{beyond_protocol_1, of_change, of_observation};
pub use self::table::*;
