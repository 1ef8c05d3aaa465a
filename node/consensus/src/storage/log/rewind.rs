//! Changes the files of the log without raft-log, so that the log can outlast a full disk. All functions block.
#![expect(clippy::disallowed_methods, reason = "runs on the storage thread")]

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

use crate::storage::{damage, folder};

/// The newest file of the log owns up to this many bytes beyond its end. Nothing that fills the disk can take them.
pub(super) const ALLOCATED_AHEAD: u64 = 2 << 20;

/// Removes all bytes of a closed log from the position `end` on. This needs no room. It begins with the newest file, so
/// that a crash leaves no gap.
pub(super) fn cut_at(log: &Path, end: u64) -> io::Result<()> {
    for path in damage::log_files(log)?.into_iter().rev() {
        let start = start_of(&path)?;
        if start >= end {
            fs::remove_file(&path)?;
            folder::sync(log)?;
            continue;
        }
        let file = File::options().write(true).open(&path)?;
        if file.metadata()?.len() < end - start {
            return Err(io::Error::other(format!("{} has lost records that were synced", path.display())));
        }
        file.set_len(end - start)?;
        return file.sync_all();
    }
    Ok(())
}

/// Allocates blocks for the records after the position `end`. A file gets no more than `file_bytes`, at which the next
/// one begins.
pub(super) fn allocate_ahead(log: &Path, end: u64, file_bytes: u64) -> io::Result<()> {
    let Some(newest) = damage::log_files(log)?.pop() else { return Ok(()) };
    let length = end.saturating_sub(start_of(&newest)?);
    let file = File::options().write(true).open(newest)?;
    Ok(fallocate(file, FallocateFlags::KEEP_SIZE, length, ALLOCATED_AHEAD.min(file_bytes.saturating_sub(length)))?)
}

/// The position at which a file begins. Its name is that number, as in `r-00_000_000_000_016_777_216.wal`.
fn start_of(file: &Path) -> io::Result<u64> {
    let digits: String = file.file_stem().unwrap_or_default().to_string_lossy().matches(char::is_numeric).collect();
    digits.parse().map_err(|_| io::Error::other(format!("{} is no file of the log: remove it", file.display())))
}
