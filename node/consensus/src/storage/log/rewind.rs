//! Takes back a failed write, so that the log can outlast a full disk. This blocks.
#![expect(clippy::disallowed_methods, reason = "runs on the storage thread")]

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::segment;
use crate::storage::folder;

/// Removes all bytes of a closed log from the position `end` on. This needs no room. It begins with the newest file, so
/// that a crash leaves no gap.
pub(super) fn cut_at(log: &Path, end: u64) -> io::Result<()> {
    for (start, path) in segment::list(log)?.into_iter().rev() {
        if start >= end {
            fs::remove_file(&path)?;
            folder::sync(log)?;
            continue;
        }
        let file = File::options().write(true).open(&path)?;
        if file.metadata()?.len() < end - start {
            return Err(io::Error::other(format!(
                "{} has lost records that were synced",
                path.display()
            )));
        }
        file.set_len(end - start)?;
        return file.sync_all();
    }
    Ok(())
}
