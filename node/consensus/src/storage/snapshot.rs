//! Snapshots: the state at one position of the log, in one file that is verified whole before it replaces another.
//!
//! ```text
//!   build:    parts(&cluster) ──► snapshot-1.tmp ──► fsync ──► verify ──► rename to `snapshot` ──► fsync of the folder
//!   send:     Snapshot::chunks ──► frames
//!   receive:  SnapshotReceiver::push … finish: fsync, verify ──► Snapshot ──► SnapshotStore::adopt: rename, fsync
//! ```
//!
//! Reading and writing block on the disk. Getting the current snapshot and dropping a handle never do.
#![expect(clippy::disallowed_methods, reason = "the lint checks the callers of the functions that block")]

pub mod format;
mod store;

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use pando_node_host::threads::DropAside;
use pando_supervision::Cluster;
use pando_supervision::parts::from_parts;

pub use self::format::Header;
use self::format::{Damage, ReadError, Reader};
pub use self::store::{SnapshotReceiver, SnapshotStore};
use super::error::StorageError;

/// Most bytes of one piece of [`Snapshot::chunks`].
pub const CHUNK_BYTES: usize = 1 << 20;

/// A snapshot that can be read, sent and installed. A handle: clones are the same snapshot, and it stays readable after
/// another has taken its place.
#[derive(Debug, Clone)]
pub struct Snapshot {
    content: Arc<DropAside<SnapshotContent>>,
}

#[derive(Debug)]
struct SnapshotContent {
    header: Header,
    bytes: u64,
    file: File,
    /// Where the file is while it is not yet the current one: removed with the last handle.
    unadopted: Mutex<Option<PathBuf>>,
    /// Where it is once it is the current one.
    adopted: PathBuf,
}

impl Snapshot {
    /// What it says before the state.
    pub fn header(&self) -> &Header {
        &self.content.header
    }

    /// Its size in bytes.
    pub fn size(&self) -> u64 {
        self.content.bytes
    }

    /// Its bytes in pieces of at most [`CHUNK_BYTES`], for [`SnapshotReceiver::push`]. Each call begins anew. Reading blocks
    /// for one piece at a time.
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

    /// Verifies every byte, holding no more than a section of it at a time.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] with the place; [`StorageError::NewerFormat`].
    pub fn verify(&self) -> Result<Header, StorageError> {
        let (header, mut parts) = self.parts()?;
        while parts.next_part().map_err(|e| self.refused(e))?.is_some() {}
        Ok(header)
    }

    /// Reads the state, and with it verifies every byte.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] with the place; [`StorageError::NewerFormat`]; [`StorageError::Contradiction`] where whole parts make no state.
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
        // Whatever the parts made, it counts only where each of them was whole and none was left unread.
        while failed.is_none() && reader.next_part().map_err(|e| self.refused(e))?.is_some() {}
        match (failed, made) {
            (Some(error), _) => Err(self.refused(error)),
            (None, Ok(cluster)) => Ok((header, cluster)),
            (None, Err(what)) => Err(StorageError::Contradiction { path: self.path(), what }),
        }
    }

    fn parts(&self) -> Result<(Header, Reader<impl Read + use<>>), StorageError> {
        Reader::open(BufReader::with_capacity(64 << 10, self.reader())).map_err(|e| self.refused(e))
    }

    fn reader(&self) -> ContentReader {
        ContentReader { content: self.content.clone(), position: 0 }
    }

    fn path(&self) -> PathBuf {
        let unadopted = self.content.unadopted.lock().unwrap_or_else(PoisonError::into_inner);
        unadopted.clone().unwrap_or_else(|| self.content.adopted.clone())
    }

    fn refused(&self, error: ReadError) -> StorageError {
        match error {
            ReadError::Io(source) => StorageError::Io { doing: "read", path: self.path(), source },
            ReadError::Newer(what) => StorageError::NewerFormat { path: self.path(), what },
            ReadError::Damaged(Damage { offset, place, what }) => {
                StorageError::Damaged { path: self.path(), offset, place, what }
            }
        }
    }
}

impl Drop for SnapshotContent {
    fn drop(&mut self) {
        if let Some(path) = self.unadopted.lock().unwrap_or_else(PoisonError::into_inner).take() {
            // Where it cannot be removed, the next start does it.
            let _ = fs::remove_file(path);
        }
    }
}

/// Reads by position, so that several can read one file.
struct ContentReader {
    content: Arc<DropAside<SnapshotContent>>,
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
