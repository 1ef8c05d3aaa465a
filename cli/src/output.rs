//! Writes the output of a command. Data goes to standard output, and everything else to standard error.
//!
//! [`emit`] and `eprint_message` remove what would control a terminal. Tables and [`Style::paint`] also keep text in one line.
//! If you format text from a child or a message into a line yourself, pass it through [`safe_text::one_line`].

mod table;

use std::io::{self, IsTerminal, Write};

use clap::ValueEnum;
use pando_protocol::ids::Path;
use pando_protocol::safe_text;
use serde::Serialize;

pub use self::table::{Cell, Table};
use crate::exit::Failure;

/// How data is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum OutputFormat {
    /// For people.
    #[default]
    Table,
    /// For programs: field names are stable.
    Json,
}

/// Writes text to standard output without control characters, and flushes.
pub fn emit(text: &str) -> Result<(), Failure> {
    emit_unfiltered(safe_text::lines(text, wants_colour()).as_bytes())
}

/// Writes a payload to standard output. A file or a pipe gets the exact bytes, and a terminal gets safe text.
pub fn emit_bytes(bytes: &[u8]) -> Result<(), Failure> {
    if io::stdout().is_terminal() {
        emit(&String::from_utf8_lossy(bytes))
    } else {
        emit_unfiltered(bytes)
    }
}

/// Writes bytes that the caller has made safe, and flushes.
pub fn emit_unfiltered(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    stdout
        .write_all(bytes)
        .and_then(|()| stdout.flush())
        .map_err(Failure::from_output)
}

/// Writes one value as readable JSON.
pub fn emit_json(value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value).map_err(Failure::failed)?;
    emit_unfiltered((escape_controls(text) + "\n").as_bytes())
}

/// Writes one value as JSON in one line, for streams.
pub fn emit_json_line(value: &impl Serialize) -> Result<(), Failure> {
    emit(&json_line(value)?)
}

/// One value as a line of JSON.
pub fn json_line(value: &impl Serialize) -> Result<String, Failure> {
    Ok(escape_controls(serde_json::to_string(value).map_err(Failure::failed)?) + "\n")
}

/// Escapes the control characters that JSON allows in strings. The value stays the same.
fn escape_controls(mut json: String) -> String {
    while let Some(raw) = json.chars().find(|c| *c != '\n' && safe_text::is_unsafe(*c)) {
        json = json.replace(raw, &format!("\\u{:04x}", u32::from(raw)));
    }
    json
}

/// A text as one word of a shell, so that a command that is shown works as it is typed.
pub fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:=@%+,".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.into();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// The first few paths of a list, and the number of the others.
pub fn first_paths(paths: &[Path]) -> String {
    const SHOWN: usize = 5;
    let mut text = Vec::from_iter(paths.iter().take(SHOWN).map(Path::as_str)).join(", ");
    if paths.len() > SHOWN {
        text += &format!(" and {} more", paths.len() - SHOWN);
    }
    text
}

/// How a piece of text looks on a terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Style {
    /// As it is.
    #[default]
    Plain,
    /// Good.
    Green,
    /// Worth a look.
    Yellow,
    /// Bad.
    Red,
    /// Waits.
    Cyan,
    /// Of less interest.
    Dim,
    /// A heading.
    Bold,
}

impl Style {
    /// `text` as one safe line, in this style if `colour` is set.
    pub fn paint(self, text: &str, colour: bool) -> String {
        let mut painted = String::new();
        self.append(&safe_text::one_line(text), colour, &mut painted);
        painted
    }

    /// Adds `text` to `line`, in this style if `colour` is set. The caller has made the text safe.
    pub fn append(self, text: &str, colour: bool, line: &mut String) {
        let code = match self {
            Self::Plain => return line.push_str(text),
            _ if !colour || text.is_empty() => return line.push_str(text),
            Self::Green => "32",
            Self::Yellow => "33",
            Self::Red => "1;31",
            Self::Cyan => "36",
            Self::Dim => "2",
            Self::Bold => "1",
        };
        line.extend(["\x1b[", code, "m", text, "\x1b[0m"]);
    }
}

/// Whether standard output wants colours: a terminal, and neither NO_COLOR nor TERM=dumb.
pub fn wants_colour() -> bool {
    io::stdout().is_terminal() && allows_colour()
}

/// Whether the environment allows colours.
pub fn allows_colour() -> bool {
    let refused = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    !refused && !dumb
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_for_a_shell_is_quoted_only_where_it_must_be() {
        for (text, word) in [
            ("target/release/pando", "target/release/pando"),
            ("/my grove/hello.toml", "'/my grove/hello.toml'"),
            ("it's", r"'it'\''s'"),
            ("$HOME", "'$HOME'"),
            ("", "''"),
        ] {
            assert_eq!(shell_word(text), word);
        }
    }

    #[test]
    fn json_keeps_its_value_without_raw_control_characters() {
        let line = json_line(&"ä\n\u{9b}\u{202e}").unwrap();
        assert_eq!(line, "\"ä\\n\\u009b\\u202e\"\n");
    }
}
