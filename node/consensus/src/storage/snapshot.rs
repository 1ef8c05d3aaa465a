//! A snapshot is one file with the state at one position of the log.
//! A new snapshot is verified completely before it replaces the old one.
//!
//! ```text
//!   build:    parts(&cluster) ──► snapshot-1.tmp ──► fsync ──► verify ──► rename to `snapshot` ──► fsync of the folder
//!   send:     Snapshot::chunks ──► frames
//!   receive:  SnapshotReceiver::push … finish: fsync, verify ──► Snapshot ──► SnapshotStore::adopt: rename, fsync
//! ```
//!
//! Reading and writing block on the disk. Getting the current snapshot and dropping a handle never do.
#![expect(
    clippy::disallowed_methods,
    reason = "the lint checks the callers of the functions that block"
)]

pub mod format;
mod store;

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use pando_node_host::threads::DropOnDiskThread;
use pando_supervision::Cluster;
use pando_supervision::parts::from_parts;

pub use self::format::Header;
use self::format::{Damage, ReadError, Reader};
pub use self::store::{SnapshotReceiver, SnapshotStore};
use super::error::StorageError;

/// The most bytes in one piece of [`Snapshot::chunks`].
pub const CHUNK_BYTES: usize = 1 << 20;

/// A handle to a snapshot that can be read, sent and installed. Clones share the file, which stays readable after a
/// newer snapshot has replaced it.
#[derive(Debug, Clone)]
pub struct Snapshot {
    content: Arc<DropOnDiskThread<SnapshotContent>>,
}

#[derive(Debug)]
struct SnapshotContent {
    header: Header,
    bytes: u64,
    file: File,
    /// The temporary path of the file, or `None` once it has become the current snapshot. If the last handle is dropped
    /// before that, the temporary file is removed.
    unadopted: Mutex<Option<PathBuf>>,
    /// The path of the file once it is the current snapshot.
    adopted: PathBuf,
    /// Whether a transfer has failed since the last check of the content.
    is_doubted: AtomicBool,
    /// Whether a check has found damage.
    is_damaged: AtomicBool,
}

impl Snapshot {
    /// The header of the snapshot.
    pub fn header(&self) -> &Header {
        &self.content.header
    }

    /// The size of the snapshot in bytes.
    pub fn size(&self) -> u64 {
        self.content.bytes
    }

    /// The bytes of the snapshot in pieces of at most [`CHUNK_BYTES`], for [`SnapshotReceiver::push`]. Each call starts
    /// at the beginning. The iterator blocks on the disk for each piece.
    pub fn chunks(&self) -> impl Iterator<Item = io::Result<Vec<u8>>> + Send + use<> {
        let mut reader = self.reader();
        std::iter::from_fn(move || {
            let mut chunk = vec![];
            match reader.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk) {
                Ok(0) => None,
                Ok(_) => Some(Ok(chunk)),
                Err(error) => Some(Err(error)),
            }
        })
    }

    /// Verifies every byte of the snapshot. This reads the file block by block, and never holds all of it in memory.
    pub fn verify(&self) -> Result<Header, StorageError> {
        let (header, mut parts) = self.parts()?;
        while parts.next_part().map_err(|e| self.refused(e))?.is_some() {}
        Ok(header)
    }

    /// Reads the cluster state, which also verifies every byte. This fails with [`StorageError::Contradiction`] if the
    /// file is intact, but its content does not form a valid state.
    pub fn read(&self) -> Result<(Header, Cluster), StorageError> {
        let (header, mut reader) = self.parts()?;
        let mut failed = None;
        let parts = std::iter::from_fn(|| {
            reader.next_part().unwrap_or_else(|error| {
                failed = Some(error);
                None
            })
        });
        let made = from_parts(parts);
        // Read to the end of the file, even if `from_parts` has stopped early. The state is valid only if the whole
        // file is intact.
        while failed.is_none() && reader.next_part().map_err(|e| self.refused(e))?.is_some() {}
        match (failed, made) {
            (Some(error), _) => Err(self.refused(error)),
            (None, Ok(cluster)) => Ok((header, cluster)),
            (None, Err(what)) => Err(StorageError::Contradiction {
                path: self.path(),
                what,
            }),
        }
    }

    /// Makes the next [`SnapshotStore::check`] read the whole file.
    pub fn doubt(&self) {
        self.content.is_doubted.store(true, Ordering::Relaxed);
    }

    /// Whether [`SnapshotStore::check`] has found this snapshot to be damaged.
    pub fn is_damaged(&self) -> bool {
        self.content.is_damaged.load(Ordering::Relaxed)
    }

    /// Checks that the name of the current snapshot still leads to this file.
    fn check_presence(&self) -> Result<(), StorageError> {
        let path = &self.content.adopted;
        let own = self.content.file.metadata().map_err(StorageError::io("read", path))?;
        match fs::metadata(path) {
            Ok(found) if found.ino() == own.ino() && found.len() == self.size() => Ok(()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(StorageError::io("read", path)(error)),
            _ => Err(StorageError::replaced(path)),
        }
    }

    /// Moves the bytes of a deleted file into memory. An open file frees its space only if it is emptied.
    fn take_if_deleted(&self) -> io::Result<Option<Vec<u8>>> {
        let file = &self.content.file;
        let found = file.metadata()?;
        if found.nlink() > 0 || found.len() != self.size() {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(usize::try_from(self.size()).unwrap_or(usize::MAX))?;
        self.reader().read_to_end(&mut bytes)?;
        // The file may be open only for reading.
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        File::options().write(true).open(path)?.set_len(0)?;
        Ok(Some(bytes))
    }

    fn check_content(&self) -> Result<(), StorageError> {
        // The kernel's cache would hide what has happened to the disk.
        _ = rustix::fs::fadvise(&self.content.file, 0, None, rustix::fs::Advice::DontNeed);
        match self.parts() {
            Ok((header, reader)) if header == *self.header() => reader.check_blocks().map_err(|e| self.refused(e)),
            Ok(_) | Err(StorageError::NewerFormat { .. }) => Err(StorageError::replaced(&self.path())),
            Err(error) => Err(error),
        }
    }

    fn parts(&self) -> Result<(Header, Reader<impl Read + use<>>), StorageError> {
        Reader::open(BufReader::with_capacity(64 << 10, self.reader())).map_err(|e| self.refused(e))
    }

    fn reader(&self) -> ContentReader {
        ContentReader {
            content: self.content.clone(),
            position: 0,
        }
    }

    fn path(&self) -> PathBuf {
        let unadopted = self.content.unadopted.lock().unwrap_or_else(PoisonError::into_inner);
        unadopted.clone().unwrap_or_else(|| self.content.adopted.clone())
    }

    fn refused(&self, error: ReadError) -> StorageError {
        match error {
            ReadError::Io(source) => StorageError::Io {
                doing: "read",
                path: self.path(),
                source,
            },
            ReadError::Newer(what) => StorageError::NewerFormat {
                path: self.path(),
                what,
            },
            ReadError::Damaged(Damage { offset, place, what }) => StorageError::Damaged {
                path: self.path(),
                offset,
                place,
                what,
            },
        }
    }
}

impl Drop for SnapshotContent {
    fn drop(&mut self) {
        if let Some(path) = self.unadopted.lock().unwrap_or_else(PoisonError::into_inner).take() {
            // If the file cannot be removed now, the next start of the node removes it.
            let _ = fs::remove_file(path);
        }
    }
}

/// Reads at its own position, so that several readers can share one open file.
struct ContentReader {
    content: Arc<DropOnDiskThread<SnapshotContent>>,
    position: u64,
}

impl Read for ContentReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.content.file.read_at(buffer, self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests;
