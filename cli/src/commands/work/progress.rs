//! The file that a handler touches to report progress.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use super::memory_file::MemoryFile;

/// How often the file is checked. This also limits the rate of reports to the node.
const INTERVAL: Duration = Duration::from_millis(100);

/// The file of one message.
pub struct ProgressFile(MemoryFile);

impl ProgressFile {
    /// Creates the file for one message.
    pub fn new() -> io::Result<Self> {
        let file = MemoryFile::new("pando-progress")?;
        file.0.set_modified(SystemTime::UNIX_EPOCH)?;
        Ok(Self(file))
    }

    /// The path under which other processes reach the file.
    pub fn path(&self) -> PathBuf {
        self.0.path()
    }

    /// Calls `report` whenever the file has been modified. Returns once `is_cancelled` says so.
    pub async fn watch(&self, report: impl Fn(), is_cancelled: impl Fn() -> bool) {
        let MemoryFile(file) = &self.0;
        while !is_cancelled() {
            tokio::time::sleep(INTERVAL).await;
            if file.metadata().and_then(|file| file.modified()).is_ok_and(|at| at != SystemTime::UNIX_EPOCH) {
                // Text that the handler appends would use up memory.
                _ = file.set_len(0);
                _ = file.set_modified(SystemTime::UNIX_EPOCH);
                report();
            }
        }
    }
}
