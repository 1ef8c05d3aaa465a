//! Counts the lines of each child that could not be written to its log, until a note about the loss is in that log.
//!
//! A full disk cannot store that note either, so log readers learn of the loss from this module. The counts are keyed
//! by the folder of the log, and are global to the process.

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

/// Lowers the number of lost lines that is remembered for the log in `folder`. Call it after a note about these lines
/// was written to the log, so that the loss is not reported twice.
pub fn subtract(folder: &Path, lines: u64) {
    if let Some(count) = counts().get_mut(folder) {
        *count = count.saturating_sub(lines);
    }
}

/// Forgets the numbers of lost lines for all log folders below `root`, except for the folders in `alive`
/// and those that still exist. This blocks.
#[expect(clippy::disallowed_methods, reason = "on the thread that removes old logs")]
pub fn retain(root: &Path, alive: &BTreeSet<PathBuf>) {
    let known: Vec<PathBuf> = counts()
        .iter()
        .filter(|(_, lines)| **lines > 0)
        .map(|(folder, _)| folder.clone())
        .collect();
    let existing: BTreeSet<PathBuf> = known.into_iter().filter(|folder| folder.exists()).collect();
    counts().retain(|folder, _| !folder.starts_with(root) || alive.contains(folder) || existing.contains(folder));
}
