//! Tests of the Raft log on disk: reading, purging, torn writes, damage and failing disks.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use openraft::EntryPayload;
use openraft::storage::RaftLogStorageExt;
use pando_protocol::ids::{ClientId, TreeName};
use pando_protocol::message::{Change, Write};
use pando_supervision::{Batch, Command, Stamp};
use tempfile::TempDir;

use super::files::forget_cached;
use super::*;
use crate::storage::wal::Records;
use crate::types::sealed::Sealed;
use crate::types::{LeaderId, Types};

mod damaged;
mod filled;
mod released;

impl LogStore {
    /// Simulates a frozen disk. No further change is written until the result is dropped.
    pub(crate) fn freeze(&self) -> std::sync::mpsc::Sender<()> {
        let (thaw, frozen) = std::sync::mpsc::channel();
        self.shared.thread.queue(move |_| _ = frozen.recv());
        thaw
    }
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: 7 }, index)
}

fn entry(term: u64, index: u64, weight: usize) -> Entry {
    let tree = |n: usize| -> TreeName { format!("t{n}").parse().unwrap() };
    let command = |n: usize| {
        let change = Change::Delete(tree(n));
        Command::Write(Write {
            client: ClientId(1),
            sequence: n as u64,
            lowest_unanswered: 0,
            change,
            by: None,
        })
    };
    let commands = (0..weight).map(command).collect();
    let batch = Batch {
        stamp: Stamp {
            at: Duration::from_millis(index),
            wall: 1,
        },
        commands,
    };
    Entry {
        log_id: id(term, index),
        payload: EntryPayload::Normal(Sealed::new(&batch).unwrap()),
    }
}

fn log_files(folder: &Path) -> Vec<PathBuf> {
    segment::list(folder)
        .unwrap()
        .into_iter()
        .map(|(_, path)| path)
        .collect()
}

fn open(folder: &Path) -> Result<LogStore, StorageError> {
    LogStore::open(folder, &LogOptions::default())
}

async fn append(log: &mut LogStore, entries: Vec<Entry>) {
    RaftLogStorageExt::<Types>::blocking_append(log, entries).await.unwrap();
}

async fn all(log: &mut LogStore) -> Vec<Entry> {
    RaftLogReader::<Types>::try_get_log_entries(log, 0..).await.unwrap()
}

async fn purge(log: &mut LogStore, through: LogId) {
    RaftLogStorage::<Types>::purge(log, through).await.unwrap();
}

/// A log of one file that holds every kind of record.
async fn small_log(folder: &Path) -> PathBuf {
    let mut log = open(folder).unwrap();
    let vote = Vote {
        leader_id: LeaderId { term: 1, node_id: 7 },
        committed: true,
    };
    RaftLogStorage::<Types>::save_vote(&mut log, &vote).await.unwrap();
    append(&mut log, (0..3).map(|index| entry(1, index, 1)).collect()).await;
    RaftLogStorage::<Types>::save_committed(&mut log, Some(id(1, 1)))
        .await
        .unwrap();
    RaftLogStorage::<Types>::truncate_after(&mut log, Some(id(1, 1)))
        .await
        .unwrap();
    append(&mut log, vec![entry(2, 2, 1)]).await;
    purge(&mut log, id(1, 0)).await;
    append(&mut log, vec![entry(2, 3, 1)]).await;
    only_file(folder)
}

fn only_file(folder: &Path) -> PathBuf {
    let mut files = log_files(folder);
    assert_eq!(files.len(), 1, "{files:?}");
    files.remove(0)
}

fn copy(name: &Path, bytes: &[u8]) -> (TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join(name.file_name().unwrap());
    fs::write(&path, bytes).unwrap();
    (folder, path)
}

/// Where the records of a log file begin, and where the last one ends.
fn record_bounds(bytes: &[u8]) -> Vec<usize> {
    use raft_log::codeq::Decode;
    let mut rest = bytes;
    let mut bounds = vec![0];
    while !rest.is_empty() {
        raft_log::RaftLogRecord::<Records>::decode(&mut rest).unwrap();
        bounds.push(bytes.len() - rest.len());
    }
    bounds
}

#[tokio::test]
async fn every_flipped_bit_refuses_to_open_and_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let path = small_log(folder.path()).await;
    let good = fs::read(&path).unwrap();
    let (spoiled, path) = copy(&path, &good);
    let bounds = record_bounds(&good);
    assert_eq!(
        bounds.len() - 1,
        10,
        "checkpoint, vote, 3 entries, commit, truncation, entry, purge, entry"
    );
    let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
    for (record, span) in bounds.windows(2).enumerate() {
        let begin = span[0];
        let after = span[1];
        // Test the record first as the last one in the file, and then with intact records after it.
        for end in [after, good.len()] {
            file.set_len(end as u64).unwrap();
            file.write_all_at(&good[..end], 0).unwrap();
            for (at, bit) in (begin..after).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
                file.write_all_at(&[good[at] ^ (1 << bit)], at as u64).unwrap();
                let refused = open(spoiled.path()).err();
                let Some(StorageError::Damaged {
                    path: named,
                    offset,
                    place,
                    ..
                }) = &refused
                else {
                    panic!("bit {bit} of byte {at} of {end} in record {record}: {refused:?}");
                };
                assert_eq!(
                    (named, *offset, place),
                    (&path, begin as u64, &format!("record {record}"))
                );
                assert_eq!(io::Error::from(refused.unwrap()).kind(), io::ErrorKind::InvalidData);
                assert_eq!(file.metadata().unwrap().len(), end as u64, "a refused log was cut");
                file.write_all_at(&good[at..=at], at as u64).unwrap();
            }
            assert_eq!(fs::read(&path).unwrap(), good[..end], "a refused log was changed");
        }
    }
}

#[tokio::test]
async fn a_torn_end_is_cut_and_what_was_acknowledged_before_stays() {
    let folder = tempfile::tempdir().unwrap();
    let path = small_log(folder.path()).await;
    let good = fs::read(&path).unwrap();
    let bounds = record_bounds(&good);
    let before = vec![entry(1, 1, 1), entry(2, 2, 1)];
    for end in bounds[bounds.len() - 2]..good.len() {
        for zeros in [0, good.len() - end, 5000] {
            let mut torn = good[..end].to_vec();
            torn.resize(end + zeros, 0);
            let (folder, _) = copy(&path, &torn);
            match open(folder.path()) {
                Ok(mut log) => {
                    assert_eq!(all(&mut log).await, before, "{end} bytes and {zeros} zeros");
                    let whole = bounds[bounds.len() - 2] as u64;
                    let size = torn.len() as u64;
                    let cuts: Vec<_> = log.cuts().iter().map(|cut| (cut.offset, cut.bytes)).collect();
                    let torn = (size > whole).then(|| (whole, size - whole));
                    assert_eq!(cuts, Vec::from_iter(torn), "it says what it cut");
                    append(&mut log, vec![entry(2, 3, 2)]).await;
                    drop(log);
                    let again = all(&mut open(folder.path()).unwrap()).await;
                    assert_eq!(again.last(), Some(&entry(2, 3, 2)));
                }
                // The log may also refuse to open, because a partly written record with zeros after it looks like
                // damage. That is allowed only if the file has both a part of the last record and the zeros.
                Err(StorageError::Damaged { .. }) => assert!(zeros > 0 && end > bounds[bounds.len() - 2]),
                Err(other) => panic!("{end} bytes and {zeros} zeros: {other}"),
            }
        }
    }
}

/// A log of several files.
async fn long_log(folder: &Path) -> LogStore {
    let mut log = LogStore::open(
        folder,
        &LogOptions {
            file_bytes: 4096,
            fills_ahead: true,
            ..LogOptions::default()
        },
    )
    .unwrap();
    for index in 0..400 {
        append(&mut log, vec![entry(1, index, 3)]).await;
    }
    log
}

/// If the disk becomes full just when the log begins a new file, that file ends inside its first record. Opening the
/// log must then discard the file and keep all earlier entries.
#[tokio::test]
async fn a_last_file_that_ends_inside_its_first_record_is_removed() {
    let folder = tempfile::tempdir().unwrap();
    drop(long_log(folder.path()).await);
    let files = log_files(folder.path());
    let [.., before, last] = files.as_slice() else {
        panic!("{files:?}")
    };
    fs::remove_file(last).unwrap();
    let mut log = open(folder.path()).unwrap();
    let whole = all(&mut log).await;
    drop(log);
    let name = last;
    let begun = fs::read(before).unwrap();
    let first = record_bounds(&begun)[1];
    for bytes in [0, 1, first - 1] {
        fs::write(name, &begun[..bytes]).unwrap();
        let mut log = open(folder.path()).unwrap();
        assert_eq!(all(&mut log).await, whole);
        let cut = Cut {
            path: name.clone(),
            offset: 0,
            bytes: bytes as u64,
        };
        assert_eq!(log.cuts(), Vec::from_iter((bytes > 0).then_some(cut)));
    }
}

#[tokio::test]
async fn a_missing_file_refuses_to_open() {
    let folder = tempfile::tempdir().unwrap();
    drop(long_log(folder.path()).await);
    let files = log_files(folder.path());
    assert!(files.len() > 3);
    for missing in [0, 1] {
        let other = tempfile::tempdir().unwrap();
        for (number, file) in files.iter().enumerate().filter(|(number, _)| *number != missing) {
            fs::copy(file, other.path().join(file.file_name().unwrap())).unwrap_or_else(|e| panic!("{number}: {e}"));
        }
        let refused = open(other.path()).unwrap_err();
        assert!(matches!(refused, StorageError::Contradiction { .. }), "{refused}");
        assert_eq!(io::Error::from(refused).kind(), io::ErrorKind::InvalidData);
    }
}

#[tokio::test]
async fn a_torn_file_that_is_not_the_last_refuses_to_open() {
    let folder = tempfile::tempdir().unwrap();
    drop(long_log(folder.path()).await);
    let files = log_files(folder.path());
    let bytes = fs::read(&files[1]).unwrap();
    fs::write(&files[1], &bytes[..bytes.len() - 3]).unwrap();
    let refused = open(folder.path()).unwrap_err();
    assert!(
        matches!(&refused, StorageError::Damaged { path, .. } if *path == files[1]),
        "{refused}"
    );
}

#[tokio::test]
async fn entries_stream_through_all_files_and_say_where_one_is_missing() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = long_log(folder.path()).await;
    let expected: Vec<_> = (5..400).map(|index| entry(1, index, 3)).collect();
    let stream = RaftLogReader::<Types>::entries_stream(&mut log, 5..).await;
    let streamed: Vec<_> = std::pin::pin!(stream).map(Result::unwrap).collect().await;
    assert_eq!(streamed, expected);
    purge(&mut log, id(1, 300)).await;
    let gone = RaftLogReader::<Types>::entries_stream(&mut log, 299..303).await;
    let items: Vec<_> = std::pin::pin!(gone).collect().await;
    assert_eq!(items.len(), 1);
    assert_eq!(items[0].as_ref().unwrap_err().to_string(), "log entry 299 is missing");
}

#[tokio::test]
async fn a_read_for_replication_is_bounded_in_bytes_and_never_empty() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = open(folder.path()).unwrap();
    // The first five entries have about 300 KiB each. The sixth alone has more bytes than one read should return.
    let weights = [20_000, 20_000, 20_000, 20_000, 20_000, 120_000, 1];
    append(
        &mut log,
        (0u64..)
            .zip(weights)
            .map(|(index, weight)| entry(1, index, weight))
            .collect(),
    )
    .await;
    let mut next = 0;
    let mut reads = vec![];
    while next < weights.len() as u64 {
        let read = RaftLogReader::<Types>::limited_get_log_entries(&mut log, next, 7)
            .await
            .unwrap();
        next += read.len() as u64;
        reads.push(read.len());
    }
    assert!(reads.iter().all(|count| (1..=4).contains(count)), "{reads:?}");
    assert!(reads.len() > 1, "{reads:?}");
}

#[tokio::test]
async fn purging_gives_space_back_and_the_rest_survives() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = long_log(folder.path()).await;
    let before = log.extent().await.unwrap();
    purge(&mut log, id(1, 300)).await;
    append(&mut log, vec![entry(1, 400, 1)]).await;
    let after = log.extent().await.unwrap();
    assert!(after.files.len() < before.files.len() / 2, "{after:?}");
    assert_eq!((after.purged, after.last), (Some(300), Some(400)));
    assert!(log.ensure_follows(Some(300)).is_ok());
    assert!(
        log.ensure_follows(Some(299))
            .unwrap_err()
            .to_string()
            .contains("its first entry is 301")
    );
    drop(log);
    let mut log = open(folder.path()).unwrap();
    assert_eq!(all(&mut log).await.len(), 100);
    assert_eq!(log.extent().await.unwrap().purged, Some(300));
}

#[tokio::test]
async fn an_empty_log_beside_a_snapshot_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = open(folder.path()).unwrap();
    assert!(log.ensure_follows(None).is_ok());
    let refused = log.ensure_follows(Some(7)).unwrap_err().to_string();
    assert!(refused.contains("the log that belongs to it is gone"), "{refused}");
    // A log with a vote but no entries must be accepted beside a snapshot. A new voter has such a log after it has
    // caught up through a snapshot.
    let vote = Vote {
        leader_id: LeaderId { term: 1, node_id: 8 },
        committed: true,
    };
    RaftLogStorage::<Types>::save_vote(&mut log, &vote).await.unwrap();
    assert!(log.ensure_follows(Some(7)).is_ok());
}

#[tokio::test]
async fn a_log_in_use_is_refused_until_its_last_handle_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let log = open(folder.path()).unwrap();
    assert!(log.is_pristine());
    let other = log.clone();
    drop(log);
    assert!(matches!(open(folder.path()), Err(StorageError::InUse(_))));
    drop(other);
    assert!(open(folder.path()).is_ok());
}

#[tokio::test]
async fn a_commit_index_beyond_the_log_is_not_saved() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = open(folder.path()).unwrap();
    append(&mut log, vec![entry(1, 0, 1)]).await;
    RaftLogStorage::<Types>::save_committed(&mut log, Some(id(1, 9)))
        .await
        .unwrap();
    assert_eq!(RaftLogStorage::<Types>::read_committed(&mut log).await.unwrap(), None);
    RaftLogStorage::<Types>::save_committed(&mut log, Some(id(1, 0)))
        .await
        .unwrap();
    assert_eq!(
        RaftLogStorage::<Types>::read_committed(&mut log).await.unwrap(),
        Some(id(1, 0))
    );
}

#[tokio::test]
async fn a_log_whose_newest_entry_has_a_newer_format_is_refused_with_a_reason_and_left_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = open(folder.path()).unwrap();
    append(&mut log, vec![entry(1, 0, 1)]).await;
    let (id, RecordedPayload(payload)) = record(&entry(1, 1, 1)).unwrap();
    let mut newer = payload.to_vec();
    newer[0] = pando_protocol::codec::EXTENDED_VERSION + 1;
    log.write(
        &mut log.state(),
        LogChange::Append(vec![(id, RecordedPayload(newer.into()))]),
        drop,
    );
    drop(log);
    let path = only_file(folder.path());
    let before = fs::read(&path).unwrap();
    let refused = open(folder.path()).unwrap_err().to_string();
    let expected = format!(
        "{} uses codec version 3 (newer than 2), since its entry 1 at the latest",
        folder.path().display()
    );
    assert!(refused.starts_with(&expected), "{refused}");
    assert!(
        refused.contains("nothing was changed. Start the newer version of pando-node that ran here"),
        "{refused}"
    );
    assert_eq!(fs::read(&path).unwrap(), before);
}

#[tokio::test]
async fn after_a_failed_write_the_log_refuses_further_writes_with_the_original_error() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = long_log(&folder.path().join("log")).await;
    fs::rename(folder.path().join("log"), folder.path().join("moved")).unwrap();
    // Provoke a failed write. This large entry fills the newest log file, and the next file cannot be created because
    // the folder was just renamed.
    log.write(
        &mut log.state(),
        LogChange::Append(vec![record(&entry(1, 400, 2_000)).unwrap()]),
        drop,
    );
    let first = format!("{:#}", anyhow::Error::new(log.sync().await.unwrap_err()));
    assert!(
        first.contains("cannot write the log in") && first.contains("No such file"),
        "{first}"
    );
    fs::rename(folder.path().join("moved"), folder.path().join("log")).unwrap();
    let vote = Vote {
        leader_id: LeaderId { term: 2, node_id: 7 },
        committed: false,
    };
    assert_eq!(
        format!("{:#}", anyhow::Error::new(log.save_vote(&vote).await.unwrap_err())),
        first
    );
}

#[tokio::test]
async fn while_the_disk_hangs_changes_return_and_can_be_read_until_too_much_is_unsynced() {
    let folder = tempfile::tempdir().unwrap();
    let disk = Disk::new(folder.path());
    let options = LogOptions {
        flush_queue_bytes: 10_000,
        ..LogOptions::default()
    };
    let mut log = LogStore::open(folder.path(), &options).unwrap().on(disk.clone());
    let thaw = log.freeze();
    let mut changes = log.clone();
    let at_once = async {
        changes
            .append((0..4).map(|index| entry(1, index, 1)), IOFlushed::noop())
            .await
            .unwrap();
        changes.save_committed(Some(id(1, 1))).await.unwrap();
        changes.truncate_after(Some(id(1, 2))).await.unwrap();
        changes.append([entry(2, 3, 1)], IOFlushed::noop()).await.unwrap();
        changes.purge(id(1, 0)).await.unwrap();
        changes.limited_get_log_entries(1, 9).await.unwrap()
    };
    let mut expected = vec![entry(1, 1, 1), entry(1, 2, 1), entry(2, 3, 1)];
    assert_eq!(at_once.now_or_never().as_ref(), Some(&expected));
    let mut large = Box::pin(changes.append([entry(2, 4, 2_000)], IOFlushed::noop()));
    assert!(
        tokio::time::timeout(Duration::from_millis(50), &mut large)
            .await
            .is_err()
    );
    assert!(disk.delay() >= Duration::from_millis(50));
    drop(thaw);
    large.await.unwrap();
    drop(changes);
    expected.push(entry(2, 4, 2_000));
    assert_eq!(all(&mut log).await, expected);
    drop(log);
    let mut log = open(folder.path()).unwrap();
    assert_eq!(
        (all(&mut log).await, log.read_committed().await.unwrap()),
        (expected, Some(id(1, 1)))
    );
}

#[tokio::test]
async fn committed_entries_are_never_cut_and_the_refusal_says_that_the_cluster_has_lost_them() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = open(folder.path()).unwrap();
    append(&mut log, (0..6).map(|index| entry(1, index, 1)).collect()).await;
    log.save_committed(Some(id(1, 4))).await.unwrap();
    let refused = log.truncate_after(Some(id(1, 1))).await.unwrap_err().to_string();
    assert!(
        refused.starts_with("the cluster has lost acknowledged changes: the entries 2 to 4 in "),
        "{refused}"
    );
    drop(log);
    assert_eq!(all(&mut open(folder.path()).unwrap()).await.len(), 6);
}

#[tokio::test]
async fn the_log_refuses_a_current_leader_whose_entry_conflicts_with_a_committed_entry() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = open(folder.path()).unwrap();
    let leader = |term| Vote {
        leader_id: LeaderId { term, node_id: 7 },
        committed: true,
    };
    log.save_vote(&leader(4)).await.unwrap();
    append(&mut log, (0..6).map(|index| entry(1, index, 1)).collect()).await;
    log.save_committed(Some(id(1, 4))).await.unwrap();
    log.ensure_agrees(&leader(5), [id(1, 2), id(1, 4), id(5, 5)]).unwrap();
    log.ensure_agrees(&leader(3), [id(3, 4)])
        .expect("a former leader proves nothing");
    let refused = log.ensure_agrees(&leader(5), [id(1, 2), id(5, 3)]).unwrap_err();
    assert!(
        matches!(refused, StorageError::LostByCluster { first: 3, last: 4, .. }),
        "{refused}"
    );
    assert_eq!(log.extent().await.unwrap_err().to_string(), refused.to_string());
}

#[tokio::test]
async fn a_log_is_read_from_the_disk_and_not_from_the_page_cache() {
    let read_from_disk = || {
        let counters = fs::read_to_string("/proc/thread-self/io").ok()?;
        counters
            .lines()
            .find_map(|line| line.strip_prefix("read_bytes: "))?
            .parse::<u64>()
            .ok()
    };
    let folder = tempfile::tempdir().unwrap();
    let file = small_log(folder.path()).await;
    drop(open(folder.path()).unwrap()); // Loads the code of `open` now, so its pages are not counted below.
    let before = read_from_disk();
    drop(open(folder.path()).unwrap());
    let opened = read_from_disk();
    forget_cached(&file).unwrap();
    fs::read(&file).unwrap();
    // Find out whether the file system has a disk at all, by checking whether the uncached read above has reached one.
    // On a file system in memory, the assertion below is skipped.
    let has_disk = read_from_disk() > opened;
    assert!(
        opened > before || !has_disk,
        "{before:?} bytes before, and {opened:?} after"
    );
}
