//! Compares the files with those of the library raft-log, with which released builds read and write the log.

use raft_log::RaftLog;
use raft_log::api::raft_log_writer::RaftLogWriter;

use super::*;

const FILE_BYTES: usize = 2_048;

fn open_with_library(folder: &Path) -> RaftLog<Records> {
    let mut config = raft_log::Config::new(folder.to_str().unwrap());
    config.wal.chunk_max_size = Some(FILE_BYTES);
    config.wal.read_buffer_size = Some(FILE_BYTES);
    config.wal.truncate_incomplete_record = Some(true);
    RaftLog::open(Arc::new(config)).unwrap()
}

fn contents(folder: &Path) -> Vec<(u64, Vec<u8>)> {
    segment::list(folder)
        .unwrap()
        .into_iter()
        .map(|(start, path)| (start, fs::read(path).unwrap()))
        .collect()
}

/// Makes the same changes of every kind in two logs of several files. The library writes the second one.
fn write_both(fills_ahead: bool) -> [TempDir; 2] {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let options = LogOptions {
        file_bytes: FILE_BYTES,
        fills_ahead,
        ..LogOptions::default()
    };
    let mut library = open_with_library(folders[1].path());
    for term in 1..=20 {
        let (mut files, _) = LogFiles::open(folders[0].path()).unwrap();
        let mut write = |committed, change| {
            files.change(committed, &change, &options).unwrap();
            files.flush(&options).unwrap();
            files.delete_purged().unwrap();
        };
        let vote = StoredVote {
            term,
            node: 7,
            committed: true,
        };
        write(None, LogChange::Vote(vote));
        library.save_vote(vote).unwrap();
        let records: Vec<_> = (term * 5 - 5..term * 5 + 2)
            .map(|index| record(&entry(term, index, 3)).unwrap())
            .collect();
        let committed = records[2].0;
        let kept = records[4].0;
        write(None, LogChange::Append(records.clone()));
        library.append(records).unwrap();
        write(Some(committed), LogChange::Truncate(Some(kept)));
        library.commit(committed).unwrap();
        library.truncate(kept.index + 1).unwrap();
        if term % 7 == 0 {
            write(None, LogChange::Purge(committed));
            library.purge(committed).unwrap();
        }
        library.flush(true, None).unwrap();
    }
    folders
}

#[test]
fn a_log_without_preallocation_has_the_same_bytes_as_one_written_by_the_raft_log_crate() {
    let [ours, theirs] = write_both(false).map(|folder| contents(folder.path()));
    assert!(ours.len() > 2 && ours[0].0 > 0);
    assert!(ours == theirs);
}

/// A released build thus gets far enough to say that the rules are too new for it.
#[test]
fn the_raft_log_crate_reads_a_log_with_preallocated_files() {
    let [ours, theirs] = write_both(true).map(|folder| {
        let log = open_with_library(folder.path());
        let entries: Vec<_> = log
            .read(0, 100)
            .map(Result::unwrap)
            .map(|(id, payload)| (id, payload.0))
            .collect();
        (log.log_state().clone(), entries)
    });
    assert_eq!(ours.1.len(), 32);
    assert_eq!(ours, theirs);
}
