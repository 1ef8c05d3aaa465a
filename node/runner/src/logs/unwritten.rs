//! Counts lost lines until the loss can be noted in the log itself.
//!
//! A full disk does not take that note either, so readers learn of the loss here. The counts are keyed by the folder of
//! the log and shared by the whole process, as the folders are.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

fn counts() -> MutexGuard<'static, BTreeMap<PathBuf, u64>> {
    static COUNTS: Mutex<BTreeMap<PathBuf, u64>> = Mutex::new(BTreeMap::new());
    COUNTS.lock().unwrap_or_else(PoisonError::into_inner)
}

pub fn add(folder: PathBuf, lines: u64) {
    *counts().entry(folder).or_default() += lines;
}

pub fn count(folder: &Path) -> u64 {
    counts().get(folder).copied().unwrap_or(0)
}

/// Records that the log now notes the loss of so many lines.
pub fn subtract(folder: &Path, lines: u64) {
    if let Some(count) = counts().get_mut(folder) {
        *count = count.saturating_sub(lines);
    }
}

/// Forgets the logs below `root` that are not `alive`.
pub fn retain(root: &Path, alive: &BTreeSet<PathBuf>) {
    counts().retain(|folder, _| !folder.starts_with(root) || alive.contains(folder));
}
