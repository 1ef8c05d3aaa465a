//! What children wrote, as it lies on disk, and reading it.
//!
//! ```text
//!   <data>/logs/shop/web/output.log       the newest; then output.log.1 and output.log.2
//!   1764503446123 17 e cannot open the shop's door
//!   └ unix ms     │  └ o: standard output, e: standard error
//!                 └ incarnation
//! ```
//!
//! The name holds a dot so that it can never be the folder of a child. Lines are written by `writer`.

pub(super) mod capture;
pub(super) mod expiry;
pub(super) mod writer;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path as FilePath, PathBuf};
use std::time::Duration;

use pando_protocol::ids::{Incarnation, NodeName, Path};
use pando_protocol::message::LogLine;

/// The newest file of a child's log.
pub const LOG_FILE: &str = "output.log";
/// How many files are kept for a child.
pub const LOG_FILES: u32 = 3;
/// Most bytes in one file.
pub const LOG_FILE_BYTES: u64 = 10 << 20;
/// Most bytes of one line; the rest of it is cut.
pub const LINE_BYTES: usize = 16 << 10;

/// The step in which files are read. It holds the longest line.
const BLOCK: u64 = 32 << 10;

/// The folder of a path below a folder of all paths: names as folders.
pub fn folder_of(root: &FilePath, path: &Path) -> PathBuf {
    root.join(path.as_str().trim_start_matches('/'))
}

/// The folder with the log of a child.
pub fn log_folder(data: &FilePath, path: &Path) -> PathBuf {
    folder_of(&data.join("logs"), path)
}

/// The last `lines` lines of a child on this node, the oldest first; none where it never wrote. Blocks the calling thread.
///
/// # Errors
/// Where a log exists and cannot be read.
pub fn tail(data: &FilePath, node: &NodeName, path: &Path, lines: usize) -> io::Result<Vec<LogLine>> {
    let mut reader = LogReader::open(data, node, path, lines, false)?;
    let mut all = Vec::new();
    while let Some(block) = reader.next_block()? {
        all.extend(block);
    }
    Ok(all)
}

/// Reads a log from old to new, one block at a time. All its calls block the thread.
#[derive(Debug)]
pub struct LogReader {
    folder: PathBuf,
    node: NodeName,
    follow: bool,
    /// The files that are still to be read, the oldest first. They stay readable if the log is rotated meanwhile.
    files: VecDeque<Place>,
}

impl LogReader {
    /// Begins `lines` lines before the end. Without `follow` it stops at what is the end now.
    ///
    /// # Errors
    /// A log exists and cannot be read.
    pub fn open(data: &FilePath, node: &NodeName, path: &Path, lines: usize, follow: bool) -> io::Result<Self> {
        let folder = log_folder(data, path);
        let (mut files, mut wanted) = (VecDeque::new(), lines);
        for mut place in newest_first(&folder, None)? {
            wanted -= place.go_back(wanted)?;
            files.push_front(place);
            if wanted == 0 {
                break;
            }
        }
        Ok(Self { folder, node: node.clone(), follow, files })
    }

    /// The next lines, at least one. `None` means that there are no more for now.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn next_block(&mut self) -> io::Result<Option<Vec<LogLine>>> {
        // A file is read once more after a newer one was seen, so that its last lines are not missed.
        if self.follow && self.files.len() <= 1 {
            let newer = newest_first(&self.folder, self.files.back().map(|place| place.inode))?;
            self.files.extend(newer.into_iter().rev());
        }
        while let Some(place) = self.files.front_mut() {
            let bytes = place.read_on(self.follow)?;
            let lines: Vec<LogLine> =
                bytes.split(|byte| *byte == b'\n').filter_map(|line| parse(&self.node, line)).collect();
            if !lines.is_empty() {
                return Ok(Some(lines));
            }
            if bytes.is_empty() {
                if self.files.len() == 1 {
                    break;
                }
                self.files.pop_front();
            }
        }
        Ok(None)
    }
}

/// Opens the files of a log that are newer than the one with the inode `known`.
fn newest_first(folder: &FilePath, known: Option<u64>) -> io::Result<Vec<Place>> {
    let mut files: Vec<Place> = Vec::new();
    for number in 0..LOG_FILES {
        let name = if number == 0 { LOG_FILE.to_owned() } else { format!("{LOG_FILE}.{number}") };
        let file = match File::open(folder.join(name)) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        let metadata = file.metadata()?;
        if Some(metadata.ino()) == known {
            break;
        }
        // A rotation at this moment shows a file under two names.
        if files.iter().all(|newer| newer.inode != metadata.ino()) {
            files.push(Place { file, inode: metadata.ino(), offset: 0, end: metadata.len() });
        }
    }
    Ok(files)
}

/// One stored line; `None` where it is none.
fn parse(node: &NodeName, bytes: &[u8]) -> Option<LogLine> {
    let mut parts = bytes.splitn(4, |byte| *byte == b' ');
    let mut number = || std::str::from_utf8(parts.next()?).ok()?.parse::<u64>().ok();
    let (at, incarnation) = (Duration::from_millis(number()?), Incarnation(number()?));
    let is_stderr = match parts.next()? {
        b"e" => true,
        b"o" => false,
        _ => return None,
    };
    let line = String::from_utf8_lossy(parts.next()?).into_owned();
    Some(LogLine { node: node.clone(), incarnation, at, is_stderr, line })
}

/// How far a file was read.
#[derive(Debug)]
struct Place {
    file: File,
    inode: u64,
    offset: u64,
    /// The length of the file when it was opened.
    end: u64,
}

impl Place {
    /// Goes to the start of the last `wanted` whole lines, and says how many there are.
    fn go_back(&mut self, wanted: usize) -> io::Result<usize> {
        let (mut start, mut found) = (self.end, 0);
        while start > 0 {
            let length = BLOCK.min(start);
            start -= length;
            let block = self.read(start, length)?;
            for (at, _) in block.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
                if found == wanted {
                    self.offset = start + at as u64 + 1;
                    return Ok(found);
                }
                found += 1;
            }
        }
        Ok(found)
    }

    /// The whole lines from here on, at most a block of them.
    fn read_on(&mut self, beyond_end: bool) -> io::Result<Vec<u8>> {
        let mut bytes = self.read(self.offset, if beyond_end { BLOCK } else { BLOCK.min(self.end - self.offset) })?;
        match bytes.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => bytes.truncate(last + 1),
            // No line is so long. A power failure may leave such a block, and the lines behind it still count.
            None if bytes.len() as u64 == BLOCK => {}
            None => bytes.clear(),
        }
        self.offset += bytes.len() as u64;
        Ok(bytes)
    }

    fn read(&mut self, from: u64, most: u64) -> io::Result<Vec<u8>> {
        self.file.seek(SeekFrom::Start(from))?;
        let mut bytes = Vec::with_capacity(most as usize);
        (&self.file).take(most).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}
