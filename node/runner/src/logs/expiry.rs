//! Removes the logs of children that were renamed, deleted or moved, so that they do not fill the disk.
#![expect(clippy::disallowed_methods, reason = "on the thread `pando-logs`")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

/// How long the log of a child that no longer runs here is kept after its last line.
pub const LOGS_KEPT_FOR: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Removes empty folders below `folder`, and files that were last written before `before` unless their folder is in
/// `alive`. Returns whether `folder` is empty afterwards. It stops at the first error.
pub fn remove(folder: &Path, alive: &BTreeSet<PathBuf>, before: SystemTime) -> io::Result<bool> {
    let mut is_empty = true;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let path = entry.path();
        let what = entry.metadata()?;
        if what.is_dir() {
            if remove(&path, alive, before)? {
                fs::remove_dir(path)?;
            } else {
                is_empty = false;
            }
        } else if alive.contains(folder) || what.modified()? >= before {
            is_empty = false;
        } else {
            fs::remove_file(path)?;
        }
    }
    Ok(is_empty)
}
