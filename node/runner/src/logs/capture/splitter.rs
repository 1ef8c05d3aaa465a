//! Splits a stream of bytes into lines, and long or slow lines into parts.

use tokio::time::Instant;

use crate::logs::LINE_BYTES;
use crate::logs::writer::LinePart;

/// Holds the bytes of the current line that have not been passed on.
#[derive(Debug, Default)]
pub struct Splitter {
    line: Vec<u8>,
    waiting_since: Option<Instant>,
    /// Whether a part of the current line has been passed on.
    has_begun: bool,
}

impl Splitter {
    /// The lines and parts that these bytes complete. Each has at most [`LINE_BYTES`].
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

    /// The time since which bytes have been waiting for the end of their line.
    pub fn waiting_since(&self) -> Option<Instant> {
        self.waiting_since
    }

    /// Takes the waiting bytes as a part of a line that continues later. An incomplete UTF-8 character stays for the
    /// next part.
    pub fn flush(&mut self) -> Option<LinePart> {
        let most = self.line.len().min(LINE_BYTES);
        let incomplete = self.line[..most].utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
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
        LinePart { bytes: std::mem::take(self).line, continues: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(text: &str, continues: bool) -> LinePart {
        LinePart { bytes: text.into(), continues }
    }

    #[test]
    fn lines_are_split_between_characters_and_nothing_is_dropped() {
        let mut splitter = Splitter::default();
        assert_eq!(splitter.push(b"one\n\ntw\xc3"), [part("one", false), part("", false)]);
        assert_eq!(splitter.flush(), Some(part("tw", true)));
        assert_eq!(splitter.push(b"\xb6\n"), [part("ö", false)]);
        let long = "x".repeat(LINE_BYTES - 1);
        assert_eq!(splitter.push(format!("{long}x\n").as_bytes()), [part(&format!("{long}x"), false)]);
        assert_eq!(splitter.push(format!("{long}€").as_bytes()), [part(&long, true)]);
        assert_eq!([splitter.finish(), splitter.finish()], [Some(part("€", false)), None]);
    }
}
