//! Defines the format of a log file.
//!
//! ```text
//!   # series 2871 offset 10485700         only after a rotation: the position at which this file begins
//!   1764503446123 17 e cannot open the shop's door
//!   1764503446124 +17 o waiting...
//!   └ unix ms     │   └ o: standard output, e: standard error
//!                 └ incarnation; with a plus sign, the line continues in a later record
//! ```
//!
//! Each file is a *segment* of the log. Segments that follow each other without a gap form a chain, and a position
//! counts the bytes of its chain. The header and [`LogPosition`] call the id of the chain `series`. A file without a
//! header begins a new chain, whose id is a checksum of its first record.
//!
//! Older builds can read these files too. They skip the header, and take the plus sign as part of the number.
#![expect(clippy::disallowed_methods, reason = "the lint checks the callers of `LogReader`")]

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use pando_protocol::ids::Incarnation;
use pando_protocol::logs::LogPosition;

use super::{LINE_BYTES, LOG_FILE, LOG_FILES};

/// Files are read in blocks of this size. A block holds the longest record.
pub const BLOCK: u64 = 32 << 10;
/// The number of bytes that are read from the start of a log file to find its place among the rotated files. A header
/// line, which always fits, gives that place. A file without one is identified by a checksum of its start.
const HEAD: u64 = 64;

/// A stored line, or a part of one.
#[derive(Debug)]
pub struct LogRecord<'a> {
    pub at: Duration,
    pub incarnation: Incarnation,
    pub is_stderr: bool,
    pub continues: bool,
    pub text: &'a [u8],
}

impl<'a> LogRecord<'a> {
    /// Returns `None` for a header and for damaged bytes.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut parts = bytes.splitn(4, |byte| *byte == b' ');
        let at = parts.next()?;
        let incarnation = parts.next()?;
        let stream = parts.next()?;
        let text = parts.next()?;
        let number = |digits| std::str::from_utf8(digits).ok()?.parse::<u64>().ok();
        Some(Self {
            at: Duration::from_millis(number(at)?),
            incarnation: Incarnation(number(incarnation)?),
            is_stderr: matches!(stream, b"e" | b"o").then_some(stream == b"e")?,
            continues: incarnation.starts_with(b"+"),
            text,
        })
    }

    pub fn append_to(&self, bytes: &mut Vec<u8>) {
        let sign = if self.continues { "+" } else { "" };
        let stream = if self.is_stderr { 'e' } else { 'o' };
        // Writing to a vector cannot fail.
        _ = write!(bytes, "{} {sign}{} {stream} ", self.at.as_millis(), self.incarnation.0);
        bytes.extend_from_slice(self.text);
        bytes.push(b'\n');
    }

    /// Whether this record and an adjacent one can be joined into one line. The other record has the given run, stream
    /// and text length. Both must come from the same run and stream, and fit into `LINE_BYTES` together.
    pub fn joins(&self, incarnation: Incarnation, is_stderr: bool, length: usize) -> bool {
        (self.incarnation, self.is_stderr) == (incarnation, is_stderr) && self.text.len() + length <= LINE_BYTES
    }
}

/// The header line of a new log file after a rotation. It records the position in the log at which the file begins.
pub fn header(LogPosition { series, offset }: LogPosition) -> String {
    format!("# series {series} offset {offset}\n")
}

fn parse_header(line: &[u8]) -> Option<LogPosition> {
    let (series, offset) = std::str::from_utf8(line)
        .ok()?
        .strip_prefix("# series ")?
        .split_once(" offset ")?;
    // Reject a huge offset from a damaged header, because adding the file's length to it could overflow.
    Some(LogPosition {
        series: series.parse().ok()?,
        offset: offset.parse().ok().filter(|at| *at < u64::MAX / 2)?,
    })
}

/// The name of a file of the log in `folder`. Number 0 is the newest.
pub fn name(folder: &Path, number: u32) -> PathBuf {
    if number == 0 {
        folder.join(LOG_FILE)
    } else {
        folder.join(format!("{LOG_FILE}.{number}"))
    }
}

/// An open log file. It stays readable if the log is rotated meanwhile.
#[derive(Debug)]
pub struct LogFile {
    file: File,
    /// An id that is shared by all files of the log that follow each other without a gap.
    pub segment_chain: u32,
    /// The offset of this file's first byte, counted across all earlier files with the same `segment_chain`.
    pub start: u64,
    /// The offset up to which the file is read. At first this is the file's end at the time of opening.
    pub end: u64,
}

impl LogFile {
    /// Opens the log file `name`. Returns `None` if it does not exist or has no line yet.
    pub fn open(name: &Path) -> io::Result<Option<Self>> {
        let file = match File::open(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let mut head = Vec::with_capacity(HEAD as usize);
        (&file).take(HEAD).read_to_end(&mut head)?;
        match head.iter().position(|byte| *byte == b'\n') {
            Some(end) => head.truncate(end),
            None if head.len() as u64 == HEAD => {}
            None => return Ok(None),
        }
        let LogPosition { series, offset } = parse_header(&head).unwrap_or_else(|| LogPosition {
            series: crc32c::crc32c(&head),
            offset: 0,
        });
        Ok(Some(Self {
            segment_chain: series,
            start: offset,
            end: offset + file.metadata()?.len(),
            file,
        }))
    }

    /// Opens all files of the log in `folder`, the oldest first.
    pub fn open_all(folder: &Path) -> io::Result<Vec<Self>> {
        let mut files: Vec<Self> = Vec::new();
        for number in 0..LOG_FILES {
            let Some(file) = Self::open(&name(folder, number))? else {
                continue;
            };
            // A concurrent rotation can show the same file under two names, so skip duplicates.
            if files
                .iter()
                .all(|newer| newer.segment_chain != file.segment_chain || newer.start > file.start)
            {
                files.insert(0, file);
            }
        }
        Ok(files)
    }

    pub fn at(&self, offset: u64) -> LogPosition {
        LogPosition {
            series: self.segment_chain,
            offset,
        }
    }

    pub fn contains(&self, position: LogPosition) -> bool {
        position.series == self.segment_chain && (self.start..=self.end).contains(&position.offset)
    }

    /// Reads the bytes between two offsets, which count across rotated files as `self.start` does. The result is
    /// shorter if the file was truncated.
    pub fn read(&self, from: u64, to: u64) -> io::Result<Vec<u8>> {
        (&self.file).seek(SeekFrom::Start(from - self.start))?;
        let mut bytes = Vec::with_capacity((to - from) as usize);
        (&self.file).take(to - from).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// The offset after the last record for which `stop` is true. The records are visited from new to old.
    pub fn search_back(&self, mut stop: impl FnMut(&LogRecord<'_>) -> bool) -> io::Result<Option<u64>> {
        let mut end = self.end;
        while end > self.start {
            let from = end.saturating_sub(BLOCK).max(self.start);
            let block = self.read(from, end)?;
            end = from + block.len() as u64;
            for line in block.split_inclusive(|byte| *byte == b'\n').rev() {
                // The first line in this block may be only the end of a record. Leave it for the next read, which
                // starts earlier in the file.
                if end - line.len() as u64 == from && from > self.start && line.len() < block.len() {
                    break;
                }
                if line
                    .strip_suffix(b"\n")
                    .and_then(LogRecord::parse)
                    .is_some_and(|record| stop(&record))
                {
                    return Ok(Some(end));
                }
                end -= line.len() as u64;
            }
        }
        Ok(None)
    }
}
