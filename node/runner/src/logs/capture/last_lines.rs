//! Keeps the last lines of standard error for the report of an exit.

use std::collections::VecDeque;

use pando_protocol::cause::{MAX_STDERR, MAX_STDERR_LINES};
use serde::{Deserialize, Serialize};

/// The last lines of a stream. Of a long line, only the beginning is kept.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct LastLines {
    lines: VecDeque<Vec<u8>>,
    /// Whether the last line has not ended yet.
    is_open: bool,
}

impl LastLines {
    /// Adds bytes of the stream.
    pub fn push(&mut self, bytes: &[u8]) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let mut line = self
                .is_open
                .then(|| self.lines.pop_back())
                .flatten()
                .unwrap_or_default();
            let text = piece.strip_suffix(b"\n").unwrap_or(piece);
            self.is_open = text.len() == piece.len();
            line.extend_from_slice(&text[..text.len().min(MAX_STDERR - line.len())]);
            if self.lines.len() == MAX_STDERR_LINES {
                self.lines.pop_front();
            }
            self.lines.push_back(line);
        }
    }

    /// The last [`MAX_STDERR`] bytes of the lines.
    pub fn text(&self) -> String {
        let lines: Vec<String> = self
            .lines
            .iter()
            .map(|line| String::from_utf8_lossy(line).into_owned())
            .collect();
        let text = lines.join("\n");
        let surplus = text.len().saturating_sub(MAX_STDERR);
        let start = (surplus..text.len())
            .find(|at| text.is_char_boundary(*at))
            .unwrap_or(text.len());
        text[start..].to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exit_report_keeps_the_last_lines_of_standard_error_up_to_a_size_limit() {
        let mut last = LastLines::default();
        for number in 0..30 {
            last.push(format!("line {number}\n").as_bytes());
        }
        assert!(last.text().starts_with("line 10\n") && last.text().ends_with("line 29"));
        last.push("ä".repeat(4000).as_bytes());
        assert!(
            last.text().len() <= MAX_STDERR && last.text().ends_with('ä'),
            "{}",
            last.text().len()
        );
    }
}
