//! Writes the worker library's own lines to the log of a child.

use std::io::{Write, stderr};

use crate::types::safe_text::one_line;

/// Writes one line to the standard error. A log that cannot be written must not end the program.
pub(super) fn log(text: &str) {
    let line = format!("pando: {}\n", one_line(text));
    _ = stderr().write_all(line.as_bytes());
}
