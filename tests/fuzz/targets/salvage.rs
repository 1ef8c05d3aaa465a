//! Fuzzes the files that a voter reads to find damage in its Raft log, and to recover from it.

use std::fs;
use std::path::Path;

use super::Parser;
use super::files::format::StoredLogId;
use super::files::last_entry::LastEntry;
use super::files::log::{Expectation, LogOptions, LogStore};
use super::storage::{files_in, folder_with, log_files, raft_logs};

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "log",
        read: damaged_log,
        seeds: damaged_logs,
    },
    Parser {
        name: "last-entry",
        read: last_entry,
        seeds: last_entries,
    },
];

const RECORD: &str = "node.last";

/// The id of an entry, with the leader of the golden log.
fn entry(index: u8) -> Option<StoredLogId> {
    Some(StoredLogId {
        term: 3,
        node: 7,
        index: index.into(),
    })
}

/// Five bytes precede the records: the end of the snapshot, the recorded entry, whether the voter is alone, and two for
/// the place of a damaged byte. A refused log stays as it is, and a salvaged one is whole at the next start.
fn damaged_log(input: &[u8]) -> bool {
    let Some((&[snapshot, recorded, alone, low, high], records)) = input.split_first_chunk() else {
        return false;
    };
    let mut files = log_files(records, true);
    if let Some(byte) = files.iter_mut().flatten().nth(u16::from_le_bytes([low, high]).into()) {
        *byte ^= 1;
    }
    let expected = Expectation {
        snapshot: entry(snapshot),
        stored: LastEntry {
            entry: entry(recorded),
            vote: None,
        },
        may_begin_anew: alone % 2 == 1,
    };
    // This is what `pando-node backup` does with a copy.
    drop(LogStore::open_remains(folder_with(&files).path(), expected.snapshot));

    let folder = folder_with(&files);
    let options = LogOptions::default();
    if let Err(why) = LogStore::open_expecting(folder.path(), &options, &expected) {
        assert!(files_in(folder.path()) == files, "a refused log was changed: {why}");
        return false;
    }
    let copy = folder_with(&files_in(folder.path()));
    let (again, damage) = LogStore::open_expecting(copy.path(), &options, &expected).expect("the log opens again");
    assert!(again.cuts().is_empty() && damage.is_none(), "{damage:?}");
    true
}

fn damaged_logs(project: &Path, name: &str) -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for log in raft_logs(project, name) {
        for settings in [[3, 3, 0, 0, 255], [3, 3, 0, 90, 0], [3, 3, 1, 90, 0]] {
            seeds.push([&settings, &log[..]].concat());
        }
    }
    seeds
}

/// A damaged record counts as empty, and never stops a start.
fn last_entry(bytes: &[u8]) -> bool {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join(RECORD), bytes).unwrap();
    LastEntry::load(folder.path(), None).unwrap() != LastEntry::default()
}

fn last_entries(_: &Path, _: &str) -> Vec<Vec<u8>> {
    let folder = tempfile::tempdir().unwrap();
    let record = LastEntry {
        entry: entry(9),
        vote: None,
    };
    record.store(folder.path(), 7).unwrap();
    vec![fs::read(folder.path().join(RECORD)).unwrap()]
}
