//! Splits a byte stream into lines of limited length. A longer line is dropped instead of being buffered.

use crate::types::input::without_bom;

/// If the line buffer has grown beyond this capacity, it is freed as soon as it is empty.
const IDLE_CAPACITY: usize = 512 << 10;

/// A buffer that splits the pushed bytes into lines.
#[derive(Debug)]
pub struct Lines {
    limit: usize,
    bytes: Vec<u8>,
    /// The offset of the first line that has not been returned yet.
    from: usize,
    /// The offset up to which `bytes` has been searched for the next newline.
    scanned: usize,
    /// Set while the rest of an oversized line is being dropped. It counts the dropped bytes since the last report of
    /// `Line::TooLong`, because that report is repeated each time that another `limit` bytes are dropped.
    skipped: Option<usize>,
}

/// A line without its end.
#[derive(Debug, PartialEq, Eq)]
pub enum Line<'l> {
    /// A complete line.
    Whole(&'l [u8]),
    /// A line that exceeds the maximum length, and is dropped. A very long line is reported repeatedly, once for each
    /// further maximum length that arrives.
    TooLong,
}

impl Lines {
    /// Lines of at most `limit` bytes.
    pub fn of(limit: usize) -> Self {
        Self {
            limit,
            bytes: Vec::new(),
            from: 0,
            scanned: 0,
            skipped: None,
        }
    }

    /// Appends bytes from the stream.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.drain(..self.from);
        self.scanned -= self.from;
        self.from = 0;
        if self.bytes.is_empty() && self.bytes.capacity() > IDLE_CAPACITY {
            self.bytes = Vec::new(); // One long line should not cost its length for ever.
        }
        self.bytes.extend_from_slice(bytes);
    }

    /// Marks the end of the stream. If the last line has no newline but ends with `}`, as a JSON object does, it is
    /// then returned as a complete line.
    pub fn finish(&mut self) {
        if self.bytes.trim_ascii_end().ends_with(b"}") {
            self.push(b"\n");
        }
    }

    /// The next line that is not blank. Returns `None` if more input is needed.
    pub fn next_line(&mut self) -> Option<Line<'_>> {
        loop {
            let Some(length) = memchr::memchr(b'\n', &self.bytes[self.scanned..]) else {
                return self.unfinished().then_some(Line::TooLong);
            };
            let from = self.from;
            let end = self.scanned + length;
            self.from = end + 1;
            self.scanned = end + 1;
            if self.skipped.take().is_some() {
                continue;
            }
            if end - from > self.limit {
                return Some(Line::TooLong);
            }
            if !without_bom(&self.bytes[from..end]).trim_ascii().is_empty() {
                return Some(Line::Whole(&self.bytes[from..end]));
            }
        }
    }

    /// Drops the buffered part of the unfinished line if that line is too long. Returns whether to report `TooLong`,
    /// which happens once for every `limit` bytes that are dropped.
    fn unfinished(&mut self) -> bool {
        let length = self.bytes.len() - self.from;
        self.scanned = self.bytes.len();
        if self.skipped.is_none() && length <= self.limit {
            return false;
        }
        self.from = 0;
        self.scanned = 0;
        self.bytes.clear();
        let skipped = self.skipped.unwrap_or_default() + length;
        self.skipped = Some(if skipped > self.limit { 0 } else { skipped });
        skipped > self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_reassembled_from_chunks_of_any_size() {
        let text = b"one\n\ntwo two\n\r\nthree\nunfinished";
        for size in 1..text.len() {
            let mut lines = Lines::of(7);
            let mut found = Vec::new();
            for part in text.chunks(size) {
                lines.push(part);
                while let Some(line) = lines.next_line() {
                    found.push(match line {
                        Line::Whole(line) => String::from_utf8_lossy(line).into_owned(),
                        Line::TooLong => "too long".into(),
                    });
                }
            }
            assert_eq!(found, ["one", "two two", "three", "too long"], "in parts of {size}");
        }
    }

    #[test]
    fn an_endless_line_is_reported_repeatedly_and_never_buffered() {
        let mut lines = Lines::of(1_000);
        let mut reports = 0;
        for _ in 0..1_000 {
            lines.push(&[b'x'; 100]);
            while lines.next_line().is_some() {
                reports += 1;
            }
            assert!(lines.bytes.capacity() <= 4_000);
        }
        assert!(
            (90..=100).contains(&reports),
            "{reports} times for a hundred times the limit"
        );
        lines.push(b"\nback\n");
        assert_eq!(lines.next_line(), Some(Line::Whole(b"back")));
    }
}
