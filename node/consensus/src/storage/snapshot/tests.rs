//! Tests of how snapshots are written, transferred and checked for damage.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use pando_supervision::{Command, Stamp, apply};

use super::*;
use crate::storage::format::StoredMembership;
use crate::types::{LeaderId, LogId, Membership, Voter};

fn header(index: u64) -> Header {
    let id = |index| LogId::new(LeaderId { term: 3, node_id: 7 }, index);
    let voter = Voter {
        name: Some("n1".parse().unwrap()),
        address: "n1:4600".into(),
    };
    let members = Membership::new(vec![BTreeSet::from([7])], BTreeMap::from([(7, voter)])).unwrap();
    Header {
        applied: Some(id(index)),
        membership: StoredMembership::new(Some(id(1)), members),
        rules: 1,
    }
}

fn cluster(seconds: u64) -> Cluster {
    let mut cluster = Cluster::default();
    apply(
        &mut cluster,
        Stamp {
            at: Duration::from_secs(seconds),
            wall: 0,
        },
        Command::Tick,
    );
    cluster
}

fn file(folder: &Path) -> PathBuf {
    folder.join("snapshot")
}

fn names(folder: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn a_snapshot_comes_back_after_a_restart_and_leaves_nothing_else() {
    let folder = tempfile::tempdir().unwrap();
    SnapshotStore::open(folder.path())
        .unwrap()
        .write(&header(9), &cluster(5))
        .unwrap();
    fs::write(folder.path().join("snapshot-3.tmp"), "half").unwrap();
    let current = SnapshotStore::open(folder.path()).unwrap().current().unwrap();
    assert_eq!(current.header(), &header(9));
    assert_eq!(current.read().unwrap(), (header(9), cluster(5)));
    assert_eq!(names(folder.path()), ["snapshot"]);
}

#[test]
fn an_older_snapshot_never_replaces_a_newer_one() {
    let folder = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(folder.path()).unwrap();
    store.write(&header(9), &cluster(5)).unwrap();
    let older = store.write(&header(8), &cluster(4)).unwrap();
    assert_eq!(store.current().unwrap().header(), &header(9));
    assert_eq!(
        older.read().unwrap().1,
        cluster(4),
        "it stays readable for whoever holds it"
    );
    drop(older);
    assert_eq!(names(folder.path()), ["snapshot"]);
}

#[test]
fn a_replaced_snapshot_stays_readable() {
    let folder = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(folder.path()).unwrap();
    let first = store.write(&header(8), &cluster(4)).unwrap();
    store.write(&header(9), &cluster(5)).unwrap();
    assert_eq!(first.read().unwrap(), (header(8), cluster(4)));
}

/// Every copy of a snapshot with one flipped bit, with a cut end or with a surplus byte. Each comes with a description.
fn spoiled(good: &[u8]) -> impl Iterator<Item = (String, Vec<u8>)> + '_ {
    let flips = (0..good.len() * 8).map(|at| {
        let mut bad = good.to_vec();
        bad[at / 8] ^= 1 << (at % 8);
        (format!("bit {} of byte {}", at % 8, at / 8), bad)
    });
    let cuts = (0..good.len()).map(|end| (format!("cut at {end}"), good[..end].to_vec()));
    flips
        .chain(cuts)
        .chain([("a byte too many".into(), [good, &[0]].concat())])
}

#[test]
fn every_flipped_bit_cut_and_surplus_byte_is_refused_with_its_place() {
    let folder = tempfile::tempdir().unwrap();
    SnapshotStore::open(folder.path())
        .unwrap()
        .write(&header(9), &cluster(5))
        .unwrap();
    let good = fs::read(file(folder.path())).unwrap();
    for (what, bad) in spoiled(&good) {
        fs::write(file(folder.path()), &bad).unwrap();
        let read = SnapshotStore::open(folder.path()).and_then(|store| store.current().unwrap().read());
        let Err(StorageError::Damaged { path, offset, .. }) = &read else {
            panic!("{what}: {read:?}")
        };
        assert_eq!(*path, file(folder.path()));
        assert!(*offset <= good.len() as u64);
        let text = read.unwrap_err().to_string();
        assert!(text.contains("is damaged at byte"), "{text}");
    }
}

#[test]
fn a_received_snapshot_is_complete_or_else_refused_without_leaving_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let sender = SnapshotStore::open(&folder.path().join("other")).unwrap();
    let receiver = SnapshotStore::open(folder.path()).unwrap();
    let sent = sender.write(&header(9), &cluster(5)).unwrap();
    let chunks: Vec<_> = sent.chunks().map(Result::unwrap).collect();
    let mut receiving = receiver.receive().unwrap();
    for chunk in &chunks {
        receiving.push(chunk).unwrap();
    }
    let received = receiving.finish().unwrap();
    assert!(receiver.current().is_none(), "receiving is not installing");
    assert_eq!(received.header(), &header(9));
    receiver.adopt(&received).unwrap();
    assert_eq!(receiver.current().unwrap().read().unwrap(), (header(9), cluster(5)));
    for (what, bad) in spoiled(&chunks.concat()).step_by(7) {
        let mut receiving = receiver.receive().unwrap();
        receiving.push(&bad).unwrap();
        let refused = receiving.finish();
        assert!(
            matches!(refused, Err(StorageError::BadTransfer { .. })),
            "{what}: {refused:?}"
        );
    }
    assert_eq!(names(folder.path()), ["other", "snapshot"]);
}

#[test]
fn a_large_state_is_cut_into_sections_and_chunks() {
    let few = Vec::from_iter(pando_supervision::parts::parts(&cluster(5)));
    let many = || few.iter().cloned().cycle().take(300_000);
    let mut bytes = vec![];
    let size = format::write(&mut bytes, &header(9), many()).unwrap();
    assert_eq!(size, bytes.len() as u64);
    assert!(size > 2 * format::SECTION_BYTES as u64, "{size}");
    let (read, mut reader) = Reader::open(&bytes[..]).unwrap();
    assert_eq!(read, header(9));
    for part in many() {
        assert_eq!(reader.next_part().unwrap(), Some(part));
    }
    assert_eq!(reader.next_part().unwrap(), None);
    let last_section = bytes.len() - 100;
    bytes[last_section] ^= 1;
    let (_, mut reader) = Reader::open(&bytes[..]).unwrap();
    let damage = std::iter::from_fn(|| reader.next_part().transpose()).find_map(Result::err);
    let Some(ReadError::Damaged(damage)) = damage else {
        panic!("{damage:?}")
    };
    assert!(
        damage.place.starts_with("section ") && damage.place != "section 1",
        "{damage:?}"
    );
}

#[test]
fn header_and_footer_keep_their_bytes() {
    let mut bytes = vec![];
    format::write(&mut bytes, &header(9), std::iter::empty()).unwrap();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let expected = [
        "50414e444f534e31",
        "1c000000 7556624f 01 01 01030709 01030701 010107 010701026e31076e313a34363030 01 14c71230",
        "05000000 26fa76bc 03 01 000000 cd87ff19",
    ];
    assert_eq!(hex, expected.concat().replace(' ', ""));
}

#[test]
fn a_snapshot_of_a_newer_format_is_refused_with_a_reason_and_its_folder_is_left_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    SnapshotStore::open(folder.path())
        .unwrap()
        .write(&header(9), &cluster(5))
        .unwrap();
    let good = fs::read(file(folder.path())).unwrap();
    fs::write(folder.path().join("snapshot-3.tmp"), "half").unwrap();
    let magic = [&b"PANDOSN2"[..], &good[9..]].concat();
    // Build a header block that claims the next version of the codec, with valid checksums.
    let length = usize::from(good[8]);
    let mut body = good[16..16 + length].to_vec();
    body[1] = pando_protocol::codec::EXTENDED_VERSION + 1;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&0u64.to_le_bytes()), &body).to_le_bytes();
    let codec = [&good[..16], &body, &checksum, &good[16 + length + 4..]].concat();
    for (bytes, what) in [
        (magic, "snapshot format 2 (newer than 1)"),
        (codec, "codec version 3 (newer than 2)"),
    ] {
        fs::write(file(folder.path()), &bytes).unwrap();
        let refused = SnapshotStore::open(folder.path()).unwrap_err().to_string();
        assert!(
            refused.contains(&format!("snapshot uses {what}, which this build")),
            "{refused}"
        );
        assert!(
            refused.contains("nothing was changed. Start the newer version of pando-node that ran here"),
            "{refused}"
        );
        assert_eq!(fs::read(file(folder.path())).unwrap(), bytes);
        assert_eq!(names(folder.path()), ["snapshot", "snapshot-3.tmp"]);
        let other = tempfile::tempdir().unwrap();
        let mut receiving = SnapshotStore::open(other.path()).unwrap().receive().unwrap();
        receiving.push(&bytes).unwrap();
        let refused = receiving.finish().unwrap_err().to_string();
        assert!(
            refused.contains(&format!("it uses {what}, which this build")),
            "{refused}"
        );
    }
}

#[test]
fn a_snapshot_write_is_retried_on_a_full_disk_until_its_time_limit() {
    /// Takes one byte at a time. It is full once after the first byte, and once at a sync, which loses all bytes.
    #[derive(Default)]
    struct Disk {
        file: io::Cursor<Vec<u8>>,
        has_refused_write: bool,
        has_refused_sync: bool,
    }
    impl io::Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if self.file.position() == 1 && !self.has_refused_write {
                self.has_refused_write = true;
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.file.write(&bytes[..1])
        }
        fn flush(&mut self) -> io::Result<()> {
            if self.has_refused_sync {
                return Ok(());
            }
            self.has_refused_sync = true;
            self.file.get_mut().fill(0);
            Err(io::ErrorKind::StorageFull.into())
        }
    }
    impl io::Seek for Disk {
        fn seek(&mut self, to: io::SeekFrom) -> io::Result<u64> {
            self.file.seek(to)
        }
    }
    let mut disk = Disk::default();
    store::store_with_patience(&mut disk, b"state", Duration::from_secs(5), io::Write::flush).unwrap();
    assert_eq!(disk.file.get_ref(), b"state");
    let refused = store::store_with_patience(&mut Disk::default(), b"state", Duration::ZERO, io::Write::flush);
    assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::StorageFull);
}
