//! Splits a child's output into lines.
//! A line that is too long, or whose end takes too long to arrive, is split further.

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::logs::LINE_BYTES;
use crate::logs::writer::LinePart;

/// Splits a stream into lines, and buffers the bytes of the unfinished last line.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Splitter {
    line: Vec<u8>,
    #[serde(skip)]
    waiting_since: Option<Instant>,
    /// Whether the beginning of the unfinished line was already returned, without waiting for its line break.
    has_begun: bool,
}

impl Splitter {
    /// Adds bytes of the stream, and returns the lines that are now complete. A line of more than [`LINE_BYTES`] is
    /// returned in several pieces.
    pub fn push(&mut self, bytes: &[u8]) -> Vec<LinePart> {
        let mut parts = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let ended = piece.strip_suffix(b"\n");
            self.line.extend_from_slice(ended.unwrap_or(piece));
            while self.line.len() > LINE_BYTES {
                parts.extend(self.flush());
            }
            match ended {
                Some(_) => parts.push(self.end_line()),
                None => _ = self.waiting_since.get_or_insert_with(Instant::now),
            }
        }
        parts
    }

    /// Begins the wait for the end of the unfinished line again, after a handover.
    pub fn resume(&mut self) {
        self.waiting_since = (!self.line.is_empty()).then(Instant::now);
    }

    /// The time since which bytes have been waiting for the end of their line.
    pub fn waiting_since(&self) -> Option<Instant> {
        self.waiting_since
    }

    /// Returns the buffered beginning of an unfinished line, marked as continuing. An incomplete UTF-8 character at its
    /// end stays in the buffer.
    pub fn flush(&mut self) -> Option<LinePart> {
        let most = self.line.len().min(LINE_BYTES);
        let incomplete = self.line[..most]
            .utf8_chunks()
            .last()
            .map_or(0, |chunk| chunk.invalid().len());
        let bytes: Vec<u8> = self.line.drain(..most - incomplete).collect();
        self.waiting_since = None;
        self.has_begun = true;
        (!bytes.is_empty()).then_some(LinePart { bytes, continues: true })
    }

    /// Ends the last line of the stream.
    pub fn finish(&mut self) -> Option<LinePart> {
        (self.has_begun || !self.line.is_empty()).then(|| self.end_line())
    }

    fn end_line(&mut self) -> LinePart {
        LinePart {
            bytes: std::mem::take(self).line,
            continues: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(text: &str, continues: bool) -> LinePart {
        LinePart {
            bytes: text.into(),
            continues,
        }
    }

    #[test]
    fn lines_are_split_between_characters_and_nothing_is_dropped() {
        let mut splitter = Splitter::default();
        assert_eq!(splitter.push(b"one\n\ntw\xc3"), [part("one", false), part("", false)]);
        assert_eq!(splitter.flush(), Some(part("tw", true)));
        assert_eq!(splitter.push(b"\xb6\n"), [part("ö", false)]);
        let long = "x".repeat(LINE_BYTES - 1);
        assert_eq!(
            splitter.push(format!("{long}x\n").as_bytes()),
            [part(&format!("{long}x"), false)]
        );
        assert_eq!(splitter.push(format!("{long}€").as_bytes()), [part(&long, true)]);
        assert_eq!([splitter.finish(), splitter.finish()], [Some(part("€", false)), None]);
    }
}
