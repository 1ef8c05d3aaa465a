//! Logs of children that do not run here any more: they are kept for a week after their last line, and then removed, so that children that
//! were renamed, deleted or moved do not fill the disk.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

/// How long they are kept after their last line.
pub const LOGS_KEPT_FOR: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Removes the files below `folder` that were last written before `before`, but for those in `alive`, and folders that are empty then.
/// Returns whether nothing is left.
///
/// # Errors
/// Where one cannot be looked at or removed. What comes after it stays.
pub fn remove(folder: &Path, alive: &BTreeSet<PathBuf>, before: SystemTime) -> io::Result<bool> {
    let mut is_empty = true;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let (path, what) = (entry.path(), entry.metadata()?);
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
