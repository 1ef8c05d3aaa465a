//! The file that a handler touches to report progress.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use rustix::fs::{MemfdFlags, memfd_create};

/// How often the file is checked. This also limits the rate of reports to the node.
const INTERVAL: Duration = Duration::from_millis(100);

/// The file lives in memory, so it needs no writable folder and a killed worker leaves nothing behind.
pub struct ProgressFile(File);

impl ProgressFile {
    /// Creates the file for one message.
    pub fn new() -> io::Result<Self> {
        let file = File::from(memfd_create("pando-progress", MemfdFlags::CLOEXEC)?);
        file.set_modified(SystemTime::UNIX_EPOCH)?;
        Ok(Self(file))
    }

    /// The path under which other processes reach the file.
    pub fn path(&self) -> PathBuf {
        // In a PID namespace, /proc may know this process under another number than the process itself does.
        let pid = fs::read_link("/proc/self").unwrap_or_else(|_| std::process::id().to_string().into());
        format!("/proc/{}/fd/{}", pid.display(), self.0.as_raw_fd()).into()
    }

    /// Calls `report` whenever the file has been modified.
    pub async fn watch(&self, report: impl Fn()) -> Infallible {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if self.0.metadata().and_then(|file| file.modified()).is_ok_and(|at| at != SystemTime::UNIX_EPOCH) {
                // Text that the handler appends would use up memory.
                _ = self.0.set_len(0);
                _ = self.0.set_modified(SystemTime::UNIX_EPOCH);
                report();
            }
        }
    }
}
