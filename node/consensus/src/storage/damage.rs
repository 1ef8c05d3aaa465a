//! Reads the records of a log file, and tells a torn write from damage. [`super::log`] states the rule.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use raft_log::codeq::Decode;

use super::error::StorageError;
use super::wal::{CHECKPOINT_TYPE, Record};

/// A disk writes each piece of this size either completely or not at all.
pub(super) const SECTOR: usize = 512;

/// An incomplete end of a log file, which was cut off when the log was opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cut {
    /// The path of the log file.
    pub path: PathBuf,
    /// The new length of the file. It is 0 if the whole file was removed.
    pub offset: u64,
    /// The number of bytes that were cut off.
    pub bytes: u64,
}

/// How the records of a file end.
#[derive(Debug)]
pub(super) struct Ending {
    /// The offset after the last intact record.
    pub offset: usize,
    /// Whether the file has a second checkpoint. From there on, each write begins with one.
    pub marks_writes: bool,
    /// Whether the rest of the file is left from an unfinished write, and must be cut off.
    pub is_torn: bool,
}

/// Whether a crash has left this file without a whole first record.
pub(super) fn lacks_first_record(bytes: &[u8]) -> bool {
    Record::decode(bytes).is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof || is_blank(bytes))
}

/// Passes each intact record of a file to `take`, with its place. It begins at the checkpoint with the offset `from`.
/// Only the last file may have anything after its records.
pub(super) fn scan(
    path: &Path,
    bytes: &[u8],
    from: usize,
    is_last: bool,
    mut take: impl FnMut(&Record, Range<usize>) -> Result<(), StorageError>,
) -> Result<Ending, StorageError> {
    let mut ending = Ending {
        offset: from,
        marks_writes: from > 0,
        is_torn: false,
    };
    let mut rest = &bytes[from..];
    let mut number = 0;
    while !rest.is_empty() {
        let decoded = Record::decode(&mut rest);
        let place = ending.offset..bytes.len() - rest.len();
        match decoded {
            Ok(record) => {
                ending.marks_writes |= number > 0 && matches!(record, Record::Checkpoint(_));
                ending.offset = place.end;
                take(&record, place)?;
                number += 1;
            }
            Err(_) if is_last && is_blank(&bytes[place.start..]) => {
                return Ok(Ending {
                    is_torn: !ending.marks_writes,
                    ..ending
                });
            }
            Err(error) => {
                let is_torn = error.kind() == io::ErrorKind::UnexpectedEof
                    || (ending.marks_writes && lacks_sector(bytes, &place) && !has_checkpoint(&bytes[place.start..]));
                if is_last && is_torn {
                    return Ok(Ending { is_torn, ..ending });
                }
                return Err(StorageError::Damaged {
                    path: path.to_owned(),
                    offset: place.start as u64,
                    place: format!("record {number}"),
                    what: error.to_string(),
                });
            }
        }
    }
    Ok(ending)
}

/// Whether a sector of this record still has the zeros with which the file was filled.
fn lacks_sector(bytes: &[u8], record: &Range<usize>) -> bool {
    // The type of every record begins with three zeros, so they prove nothing.
    let start = record.start + 3;
    (start / SECTOR..record.end.div_ceil(SECTOR))
        .any(|sector| is_blank(&bytes[start.max(sector * SECTOR)..bytes.len().min((sector + 1) * SECTOR)]))
}

/// Whether a write begins in these bytes. That proves that all before it was synced.
fn has_checkpoint(bytes: &[u8]) -> bool {
    (0..bytes.len()).any(|at| bytes[at..].starts_with(&CHECKPOINT_TYPE) && Record::decode(&bytes[at..]).is_ok())
}

fn is_blank(bytes: &[u8]) -> bool {
    bytes
        .chunks(SECTOR)
        .all(|sector| *sector == [0; SECTOR][..sector.len()])
}
