//! Notes and errors for people, on standard error.

use std::fmt;
use std::io::{self, Write};

/// Prints a message on standard error. The command continues if that fails.
pub fn say(what: impl fmt::Display) {
    let _ = writeln!(io::stderr(), "{what}");
}
