//! Reads the log of one child in the order of its files, and notices if a part of it is gone.
#![expect(clippy::disallowed_methods, reason = "the lint checks the callers of `LogReader`")]

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use pando_protocol::ids::NodeName;
use pando_protocol::logs::LogPosition;
use pando_protocol::message::LogLine;

use super::file::{self, BLOCK, LogFile, LogRecord};
use super::unwritten;

/// To find the first line after a given time, the log is searched backward until this many lines in a row are older.
/// One older line is not enough, because the clock may have been set back.
const OLDER_LINES: u32 = 1_000;

/// A notice for the user about missing or unreadable parts of a log.
#[derive(Debug)]
pub enum LogRemark {
    /// The request reaches back further than the oldest file.
    BeyondRetention,
    /// This many bytes were deleted before they were read.
    Overtaken(u64),
    /// The log was removed or truncated at the read position, so an unknown number of lines is missing.
    Removed,
    /// This many of the newest lines did not reach the disk.
    Unwritten(u64),
    Unreadable(io::Error),
}

/// A read position in one log. The cursor reads up to the end that it saw at the last [`Self::refresh`].
#[derive(Debug, Default)]
pub struct LogCursor {
    folder: PathBuf,
    /// The read position. `None` is the start of the log.
    pub position: Option<LogPosition>,
    /// The position up to which the cursor reads, or `None` if there is nothing to read.
    end: Option<LogPosition>,
    /// Inode, length and modification time of the newest file at the last refresh.
    seen: Option<(u64, u64, i64)>,
    has_unwritten: bool,
    /// The open log file that contains the read position, followed by the newer files.
    files: Vec<LogFile>,
    block: Vec<u8>,
    /// The index of the position in `block`.
    next: usize,
    /// The pending notices for the user about gaps in this log. `LogReader` takes them from here.
    pub remarks: Vec<LogRemark>,
}

impl LogCursor {
    pub fn new(folder: PathBuf, position: Option<LogPosition>) -> Self {
        Self {
            folder,
            position,
            ..Self::default()
        }
    }

    /// Moves the cursor back so that it reads the last `tail` lines that are not older than `since`. If `all_from` is
    /// set, it also reads all lines from that time on. With `until`, the log counts as ending at that time.
    pub fn seek(
        &mut self,
        tail: u32,
        (since, until): (Option<Duration>, Option<Duration>),
        all_from: Option<Duration>,
    ) -> io::Result<()> {
        let mut files = LogFile::open_all(&self.folder)?;
        let has_lost_start = files.first().is_some_and(|oldest| oldest.start > 0);
        if let Some(until) = until {
            end_at(&mut files, until)?;
        }
        self.end = files.last().map(|newest| newest.at(newest.end));
        let mut found = 0;
        let mut older = 0;
        let mut later = None;
        let mut is_unwanted = |record: &LogRecord<'_>| {
            let rest =
                later.filter(|&(run, is_stderr, length)| record.continues && record.joins(run, is_stderr, length));
            later = Some((
                record.incarnation,
                record.is_stderr,
                record.text.len() + rest.map_or(0, |rest| rest.2),
            ));
            older = if Some(record.at) < since { older + 1 } else { 0 };
            found += u64::from(rest.is_none() && older == 0);
            older > OLDER_LINES || (found > tail.into() && all_from.is_none_or(|from| record.at < from))
        };
        for file in files.iter().rev() {
            if let Some(offset) = file.search_back(&mut is_unwanted)? {
                self.position = Some(file.at(offset));
                return Ok(());
            }
        }
        self.position = files.first().map(|oldest| oldest.at(oldest.start));
        if older == 0 && has_lost_start {
            self.remarks.push(LogRemark::BeyondRetention);
        }
        Ok(())
    }

    /// Checks for new lines. This takes one system call if there are none.
    pub fn refresh(&mut self) -> io::Result<()> {
        let name = file::name(&self.folder, 0);
        let seen = Some(
            name.metadata()
                .map_or((0, 0, 0), |file| (file.ino(), file.len(), file.mtime_nsec())),
        );
        if std::mem::replace(&mut self.seen, seen) != seen {
            self.end = LogFile::open(&name)?.map(|newest| newest.at(newest.end));
        }
        Ok(())
    }

    /// Closes the log files and frees the block that was read from them. The next read opens the files again.
    pub fn close(&mut self) {
        self.files = Vec::new();
        self.block = Vec::new();
        self.next = 0;
    }

    /// Stops reading until the next refresh.
    pub fn finish(&mut self) {
        self.close();
        self.end = None;
        let lost = unwritten::count(&self.folder);
        if !std::mem::replace(&mut self.has_unwritten, lost > 0) && lost > 0 {
            self.remarks.push(LogRemark::Unwritten(lost));
        }
    }

    /// Reads the next line of the log. If a line was stored as several records, they are joined up to `LINE_BYTES`.
    pub fn next_line(&mut self, node: &NodeName) -> io::Result<Option<LogLine>> {
        let mut joined: Option<LogLine> = None;
        while let Some(length) = self.fill()? {
            match (LogRecord::parse(&self.block[self.next..][..length]), &mut joined) {
                (None, _) => {}
                (
                    Some(LogRecord {
                        at,
                        incarnation,
                        is_stderr,
                        continues,
                        text,
                    }),
                    None,
                ) => {
                    let node = node.clone();
                    let line = String::from_utf8_lossy(text).into_owned();
                    joined = Some(LogLine {
                        node,
                        incarnation,
                        at,
                        is_stderr,
                        line,
                        path: None,
                        continues,
                        position: None,
                    });
                }
                (Some(part), Some(line)) => {
                    if !self.remarks.is_empty() || !part.joins(line.incarnation, line.is_stderr, line.line.len()) {
                        break;
                    }
                    line.line.push_str(&String::from_utf8_lossy(part.text));
                    line.continues = part.continues;
                }
            }
            self.advance(length + 1);
            if let Some(line) = &mut joined {
                line.position = self.position;
                if !line.continues {
                    break;
                }
            }
        }
        Ok(joined)
    }

    /// The time of the next line, which stays unread.
    pub fn next_time(&mut self) -> io::Result<Option<Duration>> {
        while let Some(length) = self.fill()? {
            match LogRecord::parse(&self.block[self.next..][..length]) {
                Some(record) => return Ok(Some(record.at)),
                None => self.advance(length + 1),
            }
        }
        Ok(None)
    }

    fn advance(&mut self, bytes: usize) {
        self.next += bytes;
        if let Some(position) = &mut self.position {
            position.offset += bytes as u64;
        }
    }

    /// Reads from the log files until `self.block` holds the next complete record. Returns the record's length, or
    /// `None` at the end of the log.
    fn fill(&mut self) -> io::Result<Option<usize>> {
        while let Some(end) = self.end.filter(|end| Some(*end) != self.position) {
            if let Some(length) = self.block[self.next..].iter().position(|byte| *byte == b'\n') {
                return Ok(Some(length));
            }
            match self.position {
                Some(position) if !self.files.is_empty() => self.read_block(position.offset)?,
                _ => self.open(end)?,
            }
        }
        Ok(None)
    }

    fn read_block(&mut self, from: u64) -> io::Result<()> {
        let file = &self.files[0];
        let to = file.end.min(from + BLOCK);
        let end = file.at(file.end);
        self.block = file.read(from, to)?;
        self.next = 0;
        if self.block.contains(&b'\n') {
            return Ok(());
        }
        if (self.block.len() as u64) < to - from {
            // The read was short, so the file was truncated. Close it, and the next `open` reports the gap to the user.
            self.close();
        } else if to < end.offset {
            // This block has no line break, although every record is shorter than a block. It is garbage, such as a
            // power failure can leave, so skip it and go on with the valid lines after it.
            self.advance(self.block.len());
        } else if self.files.len() > 1 {
            self.files.remove(0);
            self.position = Some(end);
            self.jump(self.files[0].at(self.files[0].start));
        } else {
            // The last record is still being written.
            self.end = None;
        }
        Ok(())
    }

    /// Opens the log files between the read position and `end`. If the data at the read position was deleted, the
    /// cursor moves on to the next line that still exists.
    fn open(&mut self, end: LogPosition) -> io::Result<()> {
        let mut files = LogFile::open_all(&self.folder)?;
        let Some(last) = files.iter().position(|file| file.contains(end)) else {
            self.skip_to(end);
            return Ok(());
        };
        files.truncate(last + 1);
        files[last].end = end.offset;
        let Some(position) = self.position else {
            self.position = Some(files[0].at(0));
            self.jump(files[0].at(files[0].start));
            self.files = files;
            return Ok(());
        };
        if let Some(first) = files.iter().rposition(|file| file.contains(position)) {
            let file = &files[first];
            let offset = position.offset;
            // Report a gap if the read position is no longer at the start of a record. That happens if a power failure
            // lost the lines that were read, and new lines took their place.
            if file.start < offset && offset < file.end && file.read(offset - 1, offset)? != b"\n" {
                self.remarks.push(LogRemark::Removed);
            }
            self.files = files.split_off(first);
            return Ok(());
        }
        let is_unread = |file: &LogFile| match file.segment_chain == position.series {
            true => file.start > position.offset,
            false => file.segment_chain == end.series,
        };
        self.files = files.split_off(files.iter().position(is_unread).unwrap_or(files.len()));
        self.skip_to(self.files.first().map_or(end, |file| file.at(file.start)));
        Ok(())
    }

    /// Moves the cursor to `to` because the data at its position was deleted, and adds a notice about the gap.
    fn skip_to(&mut self, to: LogPosition) {
        if !self.jump(to) {
            self.remarks.push(LogRemark::Removed);
        }
    }

    /// Moves the cursor to `to`. If that skips a known number of bytes, it adds a notice about them and returns true.
    fn jump(&mut self, to: LogPosition) -> bool {
        let from = self
            .position
            .replace(to)
            .filter(|from| from.series == to.series && from.offset < to.offset);
        self.remarks
            .extend(from.map(|from| LogRemark::Overtaken(to.offset - from.offset)));
        from.is_some()
    }
}

/// Lets the files of a log end after the last record that is not newer than `until`.
fn end_at(files: &mut Vec<LogFile>, until: Duration) -> io::Result<()> {
    while let Some(newest) = files.last_mut() {
        if let Some(end) = newest.search_back(|record| record.at <= until)? {
            newest.end = end;
            break;
        }
        files.pop();
    }
    Ok(())
}
