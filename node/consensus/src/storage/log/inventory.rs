//! Describes the files of an open log, so that another thread can check them and no commit has to wait.
#![expect(clippy::disallowed_methods, reason = "on the disk threads")]

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use raft_log::codeq::Decode;
use rustix::fs::{Advice, fadvise};

use super::segment::Segment;
use crate::storage::error::StorageError;
use crate::storage::format::StoredLogId;
use crate::storage::last_entry::LastEntry;
use crate::storage::wal::{CHECKPOINT_TYPE, Record};

/// What an open log has on disk.
#[derive(Debug, Clone)]
pub struct Inventory {
    /// The values for the file `node.last`.
    pub stored: LastEntry,
    /// The files that count as intact, oldest first.
    pub files: Vec<LogFile>,
    /// The last entry of the files that were given up, until they are purged.
    pub abandoned: Option<StoredLogId>,
}

/// The synced part of one file of the log.
#[derive(Debug, Clone)]
pub struct LogFile {
    /// The path of the file.
    pub path: PathBuf,
    pub(super) inode: u64,
    pub(super) used: u64,
}

impl LogFile {
    pub(super) fn of(segment: &Segment) -> Self {
        Self {
            path: segment.path.clone(),
            inode: segment.inode,
            used: segment.used,
        }
    }

    /// Checks that the file is in its place, and is not too short. This blocks on the disk.
    pub fn check_presence(&self) -> Result<(), StorageError> {
        self.open().map(drop)
    }

    /// Reads all records from the disk, and checks them. This blocks.
    pub fn check_content(&self) -> Result<(), StorageError> {
        let file = self.open()?;
        // The kernel's cache would hide what has happened to the disk.
        _ = fadvise(&file, 0, NonZeroU64::new(self.used), Advice::DontNeed);
        let mut rest = BufReader::with_capacity(64 << 10, file).take(self.used);
        let mut number: u64 = 0;
        while rest.limit() > 0 {
            let offset = self.used - rest.limit();
            if let Err(error) = Record::decode(&mut rest) {
                return Err(StorageError::Damaged {
                    path: self.path.clone(),
                    offset,
                    place: format!("record {number}"),
                    what: error.to_string(),
                });
            }
            number += 1;
        }
        Ok(())
    }

    fn open(&self) -> Result<File, StorageError> {
        match self.open_if_same() {
            Ok(Some(file)) => Ok(file),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(StorageError::io("read", &self.path)(error)),
            _ => Err(StorageError::replaced(&self.path)),
        }
    }

    fn open_if_same(&self) -> io::Result<Option<File>> {
        let file = File::open(&self.path)?;
        let found = file.metadata()?;
        if found.ino() != self.inode || found.len() < self.used {
            return Ok(None);
        }
        // If the file was emptied, the next write gives it its length back, but leaves zeros at its start.
        let mut start = [0; CHECKPOINT_TYPE.len()];
        file.read_exact_at(&mut start, 0)?;
        if start != CHECKPOINT_TYPE {
            return Ok(None);
        }
        Ok(Some(file))
    }
}
