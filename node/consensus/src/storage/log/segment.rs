//! Manages one file of the log. All functions block.
//!
//! If a write makes a file grow, its sync also commits the journal of the file system, and the disk flushes twice. So
//! small writes go into zeros that an earlier write has put there. Blocks that are only allocated would not do, because
//! the file system records their first use in its journal too.
#![expect(
    clippy::disallowed_methods,
    reason = "runs at the start of a node, and then on the storage thread"
)]

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use pando_node_host::disk::room;
use raft_log::ChunkId;
use raft_log::chunked_wal::Config;
use rustix::fs::{FallocateFlags, fallocate};

use crate::storage::format::StoredLogId;

/// The zeros that are added at once. They delay one sync, and then serve hundreds.
const FILLED_AHEAD: u64 = 256 << 10;
/// A larger write adds no zeros. They would double the bytes that a busy log writes, and serve only a few syncs.
const SMALL_WRITE: usize = 16 << 10;
/// Zeros are written page by page, so that the kernel does not cache and write them back in larger units.
const PAGE: u64 = 4 << 10;
/// The newest file owns up to this many bytes beyond its records. Nothing that fills the disk can take them.
const ALLOCATED_AHEAD: u64 = 2 << 20;

/// An open file of the log.
#[derive(Debug)]
pub(super) struct Segment {
    pub path: PathBuf,
    /// The position of the file's first byte, in bytes since the log was created.
    pub start: u64,
    /// The bytes of its records.
    pub used: u64,
    /// The last entry that the log had after these records.
    pub last: Option<StoredLogId>,
    /// Whether the file has a second checkpoint on disk. Only such a file is filled with zeros.
    pub marks_writes: bool,
    /// Whether the file is damaged, or older than a damaged one. It only waits for its purge.
    pub is_abandoned: bool,
    pub inode: u64,
    file: File,
    /// The length of the file, with its zeros.
    length: u64,
    /// The value of `used` at which blocks are next allocated ahead.
    allocates_at: u64,
}

impl Segment {
    /// Opens a file. The caller then sets the fields that describe its records.
    pub fn open(path: PathBuf, start: u64) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(&path)?;
        let metadata = file.metadata()?;
        Ok(Self {
            path,
            start,
            used: 0,
            last: None,
            marks_writes: false,
            is_abandoned: false,
            inode: metadata.ino(),
            file,
            length: metadata.len(),
            allocates_at: 0,
        })
    }

    /// The position after the last record.
    pub fn end(&self) -> u64 {
        self.start + self.used
    }

    pub fn read(&self, position: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, position - self.start)?;
        Ok(bytes)
    }

    /// Adds records and syncs them. No space is prepared beyond `file_bytes`, at which the next file begins.
    pub fn write(&mut self, records: &[u8], file_bytes: u64) -> io::Result<()> {
        self.file.write_all_at(records, self.used)?;
        self.used += records.len() as u64;
        self.allocate_ahead(file_bytes);
        if self.used > self.length {
            self.length = self.used;
            if self.marks_writes && records.len() <= SMALL_WRITE {
                self.fill_until(file_bytes.min(self.used + FILLED_AHEAD))?;
            }
        }
        self.file.sync_data()
    }

    /// Removes all that follows the records.
    pub fn trim(&mut self) -> io::Result<()> {
        if self.file.metadata()?.len() > self.used {
            self.file.set_len(self.used)?;
            self.file.sync_all()?;
        }
        self.length = self.used;
        Ok(())
    }

    fn fill_until(&mut self, end: u64) -> io::Result<()> {
        while self.length < end {
            let count = (PAGE - self.length % PAGE).min(end - self.length);
            match self
                .file
                .write_all_at(&[0; PAGE as usize][..count as usize], self.length)
            {
                Ok(()) => self.length += count,
                // The records have found room, and must not wait for the zeros.
                Err(error) if room::is_lacking(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn allocate_ahead(&mut self, file_bytes: u64) {
        if self.used >= self.allocates_at && pando_node_host::simulated::simulator().is_none() {
            self.allocates_at = self.used + ALLOCATED_AHEAD / 8;
            let bytes = ALLOCATED_AHEAD.min(file_bytes.saturating_sub(self.used));
            // This is only a precaution, and not every file system can do it.
            _ = fallocate(&self.file, FallocateFlags::KEEP_SIZE, self.used, bytes);
        }
    }
}

/// A file is named after its start, as in `r-00_000_000_000_016_777_216.wal`.
pub(super) fn path_of(folder: &Path, start: u64) -> PathBuf {
    folder.join(Config::chunk_file_name(ChunkId(start)))
}

/// The start and the path of each log file in a folder, the oldest first.
pub(super) fn list(folder: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if let Ok(start) = Config::parse_chunk_file_name(&entry.file_name().to_string_lossy()) {
            files.push((start, entry.path()));
        }
    }
    files.sort();
    Ok(files)
}
