//! Removes old logs. All functions block.
#![expect(clippy::disallowed_methods, reason = "the callers run on threads that may block")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path as FilePath, PathBuf};
use std::time::{Duration, SystemTime};

use pando_protocol::ids::Path;

use super::{LOG_FILE, TASK_MARK, log_folder, unwritten};

/// How long the log of a child that no longer runs here is kept after its last line.
pub const LOGS_KEPT_FOR: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// A running child keeps its newest file up to this size. Otherwise a noisy child would erase the logs of all quiet ones.
const SMALL_LOG: u64 = 256 << 10;

/// One file of a log.
pub struct StoredLog {
    path: PathBuf,
    /// The time of its last line.
    pub written: SystemTime,
    bytes: u64,
    is_running: bool,
}

impl StoredLog {
    /// Whether the file may make room for other data.
    pub fn is_evictable(&self) -> bool {
        !(self.is_running && self.path.ends_with(LOG_FILE) && self.bytes <= SMALL_LOG)
    }

    /// Removes the file, and the folders that it leaves empty. A failure leaves the file for the next time.
    pub fn remove(&self, data: &FilePath) {
        _ = fs::remove_file(&self.path);
        let root = data.join("logs");
        for folder in self
            .path
            .ancestors()
            .skip(1)
            .take_while(|folder| !self.is_running && *folder != root)
        {
            let is_empty = |entries: fs::ReadDir| entries.flatten().all(|entry| entry.file_name() == TASK_MARK);
            if !fs::read_dir(folder).is_ok_and(is_empty) {
                return;
            }
            _ = fs::remove_file(folder.join(TASK_MARK));
            _ = fs::remove_dir(folder);
        }
    }
}

/// The files of all logs in a data folder. If `running` is unknown, each child counts as running.
pub fn list(data: &FilePath, running: Option<&BTreeSet<Path>>) -> Vec<StoredLog> {
    let running = running.map(|running| folders_of(data, running));
    let mut logs = Vec::new();
    let mut folders = vec![data.join("logs")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else { continue };
            if found.is_dir() {
                folders.push(entry.path());
            } else if let Ok(written) = found.modified()
                && entry.file_name().as_encoded_bytes().starts_with(LOG_FILE.as_bytes())
            {
                logs.push(StoredLog {
                    path: entry.path(),
                    written,
                    bytes: found.len(),
                    is_running: running.as_ref().is_none_or(|running| running.contains(&folder)),
                });
            }
        }
    }
    logs
}

/// Removes the files that are older than [`LOGS_KEPT_FOR`], except those of running children.
pub fn remove_expired(data: &FilePath, running: &BTreeSet<Path>) {
    unwritten::retain(&data.join("logs"), &folders_of(data, running));
    let is_expired = |log: &StoredLog| !log.is_running && log.written.elapsed().is_ok_and(|age| age > LOGS_KEPT_FOR);
    list(data, Some(running))
        .into_iter()
        .filter(is_expired)
        .for_each(|log| log.remove(data));
}

fn folders_of(data: &FilePath, children: &BTreeSet<Path>) -> BTreeSet<PathBuf> {
    children.iter().map(|path| log_folder(data, path)).collect()
}
