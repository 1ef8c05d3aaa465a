//! Defines the file `node.last`, which says how much the log must hold at least.
//! A log cannot show that it has become shorter.
//!
//! ```text
//!   Raft id | vote | log id | CRC32C | zeros
//! ```
//!
//! The file is smaller than a sector and is overwritten in place, so a write is atomic and needs no room. Release 0.8
//! ignores it. It stays true while that release runs, because neither value ever goes back. All functions block.
#![expect(
    clippy::disallowed_methods,
    reason = "at the start of a node, and on the disk threads"
)]

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use raft_log::codeq::{Decode, Encode};

use super::error::StorageError;
use super::folder;
use super::format::{StoredLogId, StoredVote};
use crate::types::RaftId;

/// The name is unlike `log`, so that one careless `rm` does not take both.
pub(super) const FILE: &str = "node.last";
const FILE_BYTES: usize = 128;

/// What a log has stored for good.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LastEntry {
    /// The last entry that is both synced and committed. Raft never truncates it.
    pub entry: Option<StoredLogId>,
    /// The last synced vote.
    pub vote: Option<StoredVote>,
}

impl LastEntry {
    /// Reads the record in a data folder. It is empty if the file is missing or damaged, or names another Raft id than
    /// `of`.
    pub fn load(data: &Path, of: Option<RaftId>) -> Result<Self, StorageError> {
        Ok(Self::read(data, of)?.unwrap_or_default())
    }

    fn read(data: &Path, of: Option<RaftId>) -> Result<Option<Self>, StorageError> {
        let path = data.join(FILE);
        let bytes = match fs::read(&path).map_err(StorageError::io("read", &path)) {
            Ok(bytes) => bytes,
            Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) if error.damage().is_some() => Vec::new(),
            Err(error) => return Err(error),
        };
        match decode(&bytes) {
            Some((id, record)) if of.is_none_or(|of| of == id) => Ok(Some(record)),
            None if !bytes.is_empty() => {
                tracing::warn!(file = %path.display(), "a file is damaged and is written again: check the disk");
                Ok(None)
            }
            _ => Ok(None),
        }
    }

    /// Raises the stored record to this one, and syncs it. It never lowers a value, because a restarted voter may know
    /// of fewer commits than before. An empty record is stored too, so that the file has its room before the disk is full.
    pub fn store(self, data: &Path, id: RaftId) -> Result<(), StorageError> {
        let found = Self::read(data, Some(id))?;
        let stored = found.unwrap_or_default();
        let newest = Self {
            entry: self.entry.max(stored.entry),
            vote: self.vote.max(stored.vote),
        };
        if found == Some(newest) {
            return Ok(());
        }
        let path = data.join(FILE);
        newest.write(&path, id).map_err(StorageError::io("write", &path))?;
        if found.is_none() {
            folder::sync(data).map_err(StorageError::io("sync the folder", data))?;
        }
        Ok(())
    }

    fn write(self, path: &Path, id: RaftId) -> io::Result<()> {
        let mut bytes = id.to_le_bytes().to_vec();
        self.vote.encode(&mut bytes)?;
        self.entry.encode(&mut bytes)?;
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes.resize(FILE_BYTES, 0);
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        file.write_all_at(&bytes, 0)?;
        file.sync_data()
    }
}

fn decode(bytes: &[u8]) -> Option<(RaftId, LastEntry)> {
    let (id, mut rest) = bytes.split_first_chunk()?;
    let vote = Decode::decode(&mut rest).ok()?;
    let entry = Decode::decode(&mut rest).ok()?;
    let checksum = crc32c::crc32c(&bytes[..bytes.len() - rest.len()]);
    if !rest.starts_with(&checksum.to_le_bytes()) {
        return None;
    }
    Some((RaftId::from_le_bytes(*id), LastEntry { entry, vote }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64) -> LastEntry {
        LastEntry {
            entry: Some(StoredLogId {
                term: 3,
                node: 7,
                index,
            }),
            vote: Some(StoredVote {
                term: 3,
                node: 7,
                committed: true,
            }),
        }
    }

    #[test]
    fn the_recorded_last_entry_never_decreases_and_applies_only_to_its_own_raft_id() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path();
        at(9).store(data, 1).unwrap();
        at(5).store(data, 1).unwrap();
        assert_eq!(LastEntry::load(data, Some(1)).unwrap(), at(9));
        assert_eq!(LastEntry::load(data, Some(2)).unwrap(), LastEntry::default());
        at(5).store(data, 2).unwrap();
        assert_eq!(LastEntry::load(data, None).unwrap(), at(5));
    }

    #[test]
    fn a_damaged_last_entry_file_is_ignored_or_yields_the_original_entry() {
        let folder = tempfile::tempdir().unwrap();
        at(9).store(folder.path(), 1).unwrap();
        let good = fs::read(folder.path().join(FILE)).unwrap();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            for bytes in [&bad[..], &good[..bit / 8]] {
                assert!(decode(bytes).is_none_or(|read| read == (1, at(9))), "bit {bit}");
            }
        }
    }
}
