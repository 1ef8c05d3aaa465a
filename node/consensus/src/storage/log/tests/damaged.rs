//! Tests of logs that have lost synced bytes, beside a snapshot and the record of their last entry.

use super::*;

const ENTRIES: u64 = 12;
const SNAPSHOT: u64 = 7;

fn options() -> LogOptions {
    LogOptions {
        file_bytes: 700,
        fills_ahead: true,
        ..LogOptions::default()
    }
}

fn entries(indexes: std::ops::Range<u64>) -> Vec<Entry> {
    indexes.map(|index| entry(1, index, 1)).collect()
}

async fn commit(log: &mut LogStore, index: u64) {
    append(log, entries(index..index + 1)).await;
    RaftLogStorage::<Types>::save_committed(log, Some(id(1, index)))
        .await
        .unwrap();
}

/// A log of several files. Also returns the position after each entry.
async fn written(folder: &Path) -> (LogStore, Expectation, Vec<u64>) {
    let mut log = LogStore::open(folder, &options()).unwrap();
    let mut ends = Vec::new();
    for index in 0..ENTRIES {
        commit(&mut log, index).await;
        ends.push(log.extent().await.unwrap().files.iter().map(|file| file.bytes).sum());
    }
    let expected = Expectation {
        snapshot: Some((&id(1, SNAPSHOT)).into()),
        stored: log.inventory().await.unwrap().stored,
        may_begin_anew: true,
    };
    (log, expected, ends)
}

fn contents(folder: &Path) -> Vec<(u64, Vec<u8>)> {
    let files = segment::list(folder).unwrap().into_iter();
    files.map(|(start, path)| (start, fs::read(path).unwrap())).collect()
}

fn folder_with(files: &[(u64, Vec<u8>)]) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (start, bytes) in files {
        fs::write(segment::path_of(folder.path(), *start), bytes).unwrap();
    }
    folder
}

#[tokio::test]
async fn a_damaged_log_opens_with_all_needed_entries_or_stays_unchanged() {
    let original = tempfile::tempdir().unwrap();
    let (_log, expected, ends) = written(original.path()).await;
    let good = contents(original.path());
    assert!(good.len() > 2);
    for position in (0..ends[ENTRIES as usize - 1]).step_by(41) {
        for harm in ["flip", "zero", "cut"] {
            let mut bad = good.clone();
            let file = bad.iter().rposition(|(start, _)| *start <= position).unwrap();
            let offset = (position - bad[file].0) as usize;
            match harm {
                "flip" => bad[file].1[offset] ^= 4,
                "zero" => bad[file].1[offset..].fill(0),
                _ => bad[file].1.truncate(offset),
            }
            if harm != "flip" {
                bad.truncate(file + 1);
            }
            let folder = folder_with(&bad);
            let (files, end) = match LogFiles::open_expecting(folder.path(), &expected) {
                Ok(opened) => {
                    drop(opened);
                    (LogFiles::open(folder.path()).unwrap().0, ENTRIES)
                }
                Err(error) => {
                    assert!(error.damage().is_some() && contents(folder.path()) == bad, "{error}");
                    assert!(
                        harm != "flip" || position >= ends[SNAPSHOT as usize],
                        "{position}: {error}"
                    );
                    let intact = ends.iter().filter(|end| **end <= position).count() as u64;
                    (
                        LogFiles::open_remains(folder.path(), expected.snapshot).unwrap(),
                        intact,
                    )
                }
            };
            let read = files.read(SNAPSHOT + 1, ENTRIES, usize::MAX).unwrap();
            assert!(read.starts_with(&entries(SNAPSHOT + 1..end)), "{harm} at {position}");
        }
    }
}

#[tokio::test]
async fn a_log_that_has_lost_a_vote_is_damaged() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, mut expected, _) = written(folder.path()).await;
    let before = folder_with(&contents(folder.path()));
    let vote = Vote {
        leader_id: LeaderId { term: 2, node_id: 7 },
        committed: false,
    };
    RaftLogStorage::<Types>::save_vote(&mut log, &vote).await.unwrap();
    expected.stored = log.inventory().await.unwrap().stored;
    let error = LogFiles::open_expecting(before.path(), &expected).unwrap_err();
    assert!(error.damage().unwrap().contains("lost the vote of term 2"), "{error}");
}

#[tokio::test]
async fn the_recorded_last_entry_is_never_an_uncommitted_or_unsynced_entry() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, expected, _) = written(folder.path()).await;
    append(&mut log, entries(ENTRIES..ENTRIES + 1)).await;
    assert_eq!(log.inventory().await.unwrap().stored, expected.stored);
    let _frozen = log.freeze();
    assert!(log.inventory().now_or_never().is_none());
}

#[tokio::test]
async fn a_log_whose_folder_is_deleted_goes_on_and_opens_once_a_snapshot_covers_the_loss() {
    let data = tempfile::tempdir().unwrap();
    let folder = data.path().join("log");
    let (mut log, mut expected, _) = written(&folder).await;
    let newest = log.inventory().await.unwrap().files.pop().unwrap();
    newest.check_content().unwrap();
    fs::remove_dir_all(&folder).unwrap();
    assert!(newest.check_presence().unwrap_err().damage().is_some());
    log.abandon(&newest).await.unwrap();
    commit(&mut log, ENTRIES).await;

    let crashed = folder_with(&contents(&folder));
    LogFiles::open_expecting(crashed.path(), &expected).unwrap_err();
    expected.snapshot = log.inventory().await.unwrap().abandoned;
    let (files, ..) = LogFiles::open_expecting(crashed.path(), &expected).unwrap();
    assert_eq!(
        files.read(0, u64::MAX, usize::MAX).unwrap(),
        entries(ENTRIES..ENTRIES + 1)
    );

    purge(&mut log, expected.snapshot.unwrap().into()).await;
    assert_eq!(log.inventory().await.unwrap().abandoned, None);
}

#[tokio::test]
async fn a_checkpoint_inside_a_message_does_not_hide_the_entries_after_the_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let (log, expected, _) = written(folder.path()).await;
    drop(log);
    let (mut files, _) = LogFiles::open(folder.path()).unwrap();
    let payload = RecordedPayload(contents(folder.path())[0].1[..100].to_vec().into());
    let append = LogChange::Append(vec![((&id(1, ENTRIES)).into(), payload)]);
    files.change(None, &append, &options()).unwrap();
    files.flush(&options()).unwrap();
    drop(files);
    fs::remove_file(&log_files(folder.path())[0]).unwrap();
    let (files, ..) = LogFiles::open_expecting(folder.path(), &expected).unwrap();
    assert_eq!(files.extent().last, Some(ENTRIES));
}

#[tokio::test]
async fn a_truncated_log_that_the_snapshot_covers_opens_only_if_the_voter_has_no_peers() {
    let original = tempfile::tempdir().unwrap();
    let (_log, mut expected, _) = written(original.path()).await;
    expected.snapshot = expected.stored.entry;
    for kept in [0, 1] {
        let folder = folder_with(&contents(original.path())[..kept]);
        let with_peers = Expectation {
            may_begin_anew: false,
            ..expected
        };
        LogFiles::open_expecting(folder.path(), &with_peers).unwrap_err();
        assert!(LogFiles::open_expecting(folder.path(), &expected).unwrap().2.is_some());
        assert_eq!(
            LogFiles::open(folder.path()).unwrap().0.positions().last,
            expected.snapshot
        );
    }
}
