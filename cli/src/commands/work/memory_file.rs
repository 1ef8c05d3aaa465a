//! Provides files through which a handler talks to `pando work`.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use rustix::fs::{MemfdFlags, memfd_create};

/// A file that lives in memory, so it needs no writable folder and a killed worker leaves nothing behind.
pub struct MemoryFile(pub File);

impl MemoryFile {
    /// Creates an empty file.
    pub fn new(name: &str) -> io::Result<Self> {
        Ok(Self(memfd_create(name, MemfdFlags::CLOEXEC)?.into()))
    }

    /// The path under which other processes reach the file.
    pub fn path(&self) -> PathBuf {
        // In a PID namespace, /proc may know this process under another number than the process itself does.
        let pid = fs::read_link("/proc/self").unwrap_or_else(|_| std::process::id().to_string().into());
        format!("/proc/{}/fd/{}", pid.display(), self.0.as_raw_fd()).into()
    }

    /// The contents.
    ///
    /// Fails if there are more than `most` bytes.
    pub fn read(&self, most: usize) -> io::Result<Vec<u8>> {
        let length = self.0.metadata()?.len();
        if length > most as u64 {
            return Err(io::Error::other(format!(
                "it has {length} bytes, and at most {most} are allowed"
            )));
        }
        let mut bytes = vec![0; length as usize];
        self.0.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    }
}
