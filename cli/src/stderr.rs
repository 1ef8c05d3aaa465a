//! Writes notes and errors for people, on standard error. A command continues if they cannot be written.

use std::fmt;
use std::io::{self, Write};

use pando_protocol::safe_text;

/// Prints one message. Its further lines are shown as a quotation, so that they cannot pass for other messages.
pub fn eprint_message(what: impl fmt::Display) {
    eprint_lines(&what.to_string().trim_end().replace('\n', "\n  │ "));
}

/// Prints lines that Pando has laid out itself, without control characters.
pub fn eprint_lines(text: &str) {
    let _ = writeln!(io::stderr(), "{}", safe_text::lines(text, false));
}

/// Copies the output of a handler unchanged into the log of its worker. `pando logs` filters it later.
pub fn pass_on(bytes: &[u8]) {
    let _ = io::stderr().write_all(bytes);
}
