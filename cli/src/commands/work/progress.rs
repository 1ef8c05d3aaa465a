//! Provides the file that a handler touches to report progress.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use super::memory_file::MemoryFile;

/// How often the file is checked. This also limits the rate of reports to the node.
const INTERVAL: Duration = Duration::from_millis(100);

/// The file of one message. Its time is that of the start or the last progress, which `pando ask` relies on.
pub struct ProgressFile {
    file: MemoryFile,
    created: SystemTime,
}

impl ProgressFile {
    /// Creates the file for one message.
    pub fn new() -> io::Result<Self> {
        let file = MemoryFile::new("pando-progress")?;
        let created = SystemTime::now();
        file.0.set_modified(created)?;
        Ok(Self { file, created })
    }

    /// The path under which other processes reach the file.
    pub fn path(&self) -> PathBuf {
        self.file.path()
    }

    /// Calls `report` whenever the file has been modified. Returns once `is_cancelled` says so.
    pub async fn watch(&self, report: impl Fn(), is_cancelled: impl Fn() -> bool) {
        let MemoryFile(file) = &self.file;
        let mut reported = self.created;
        while !is_cancelled() {
            tokio::time::sleep(INTERVAL).await;
            if file
                .metadata()
                .and_then(|file| file.modified())
                .is_ok_and(|at| at != reported)
            {
                // Text that the handler appends would use up memory.
                _ = file.set_len(0);
                reported = SystemTime::now();
                _ = file.set_modified(reported);
                report();
            }
        }
    }
}
