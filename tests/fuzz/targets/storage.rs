//! Fuzzes the Raft log, snapshots, backups, the stored lower bound for new numbers, and the logs of children.
//!
//! A changed byte would rarely get past a checksum, so the checksums of the log and of snapshots are repaired first.

use std::fs;
use std::path::Path;

use pando_client::backup::file::{BackupEncoder, BackupReader};
use pando_protocol::backup::{BackupRecord, BackupSummary};
use pando_protocol::codec::{SECTION_LIMIT, decode};
use pando_supervision::RULES;
use pando_supervision::parts::{Part, from_parts};
use tempfile::TempDir;

use super::Parser;
use super::files::log::{LogOptions, LogStore};
use super::files::snapshot::format::{self, Header, ReadError, Reader};
use super::runner::logs;
use super::samples::{golden, paths};

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "log",
        read: |bytes| log(&log_files(bytes, true)),
        seeds: raft_logs,
    },
    Parser {
        name: "damaged-log",
        read: |bytes| log(&log_files(bytes, false)),
        seeds: raft_logs,
    },
    Parser {
        name: "filled-log",
        read: filled_log,
        seeds: filled_logs,
    },
    Parser {
        name: "snapshot",
        read: |bytes| snapshot(&repaired_snapshot(bytes)),
        seeds: snapshots,
    },
    Parser {
        name: "damaged-snapshot",
        read: snapshot,
        seeds: |project, _| golden(project, "snapshot"),
    },
    Parser {
        name: "backup",
        read: backup,
        seeds: |_, _| vec![backup_of(&some_records())],
    },
    Parser {
        name: "output",
        read: output,
        seeds: |_, _| OUTPUTS.map(Vec::from).into(),
    },
    Parser {
        name: "number-floor",
        read: number_floor,
        seeds: |_, _| vec!["7000000 9000000\n".into()],
    },
];

/// A file that exists gives a floor or an error. It is never ignored.
fn number_floor(bytes: &[u8]) -> bool {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("number-floor"), bytes).unwrap();
    let loaded = pando_node::number_floor::load(folder.path());
    assert!(!matches!(loaded, Ok(None)));
    loaded.is_ok()
}

/// What a voter leaves of a log at its start, it can open again without another cut.
fn log(files: &[Vec<u8>]) -> bool {
    let Some((folder, log)) = open_log(files) else {
        return false;
    };
    let (_folder, again) = open_log(&files_in(folder.path())).expect("the log opens a second time");
    assert!(again.cuts().is_empty() && again.is_pristine() == log.is_pristine());
    let snapshot = (!log.is_pristine()).then_some(u64::MAX);
    let checked = log
        .ensure_known_rules(None, RULES)
        .and_then(|()| log.ensure_follows(snapshot));
    checked.map_err(|error| error.to_string()).is_ok()
}

/// Opens a log with these files. If it is refused, they stay as they are.
fn open_log(files: &[Vec<u8>]) -> Option<(TempDir, LogStore)> {
    let folder = folder_with(files);
    match LogStore::open(folder.path(), &LogOptions::default()).map_err(|error| error.to_string()) {
        Ok(log) => Some((folder, log)),
        Err(why) => {
            assert!(files_in(folder.path()) == files, "a refused log was changed: {why}");
            None
        }
    }
}

/// A new folder with these files of a log.
pub fn folder_with(files: &[Vec<u8>]) -> TempDir {
    let (folder, mut offset) = (tempfile::tempdir().unwrap(), 0);
    for file in files {
        // A file is named after the number of bytes before it.
        let name = format!("r-00_000_000_000_000_{:03}_{:03}.wal", offset / 1000, offset % 1000);
        fs::write(folder.path().join(name), file).unwrap();
        offset += file.len();
    }
    folder
}

pub fn files_in(folder: &Path) -> Vec<Vec<u8>> {
    paths(folder, "wal")
        .iter()
        .map(|file| fs::read(file).unwrap())
        .collect()
}

const SECTOR: usize = 512;

/// One file that is filled with zeros ahead. Each bit of the first byte stands for a sector that a crash has left unwritten.
fn filled_log(input: &[u8]) -> bool {
    let Some((&unwritten, records)) = input.split_first() else {
        return false;
    };
    let mut file = log_files(records, true).concat();
    file.resize(file.len().next_multiple_of(SECTOR) + SECTOR, 0);
    for (bit, sector) in file.chunks_mut(SECTOR).take(8).enumerate() {
        if unwritten & (1u8 << bit) != 0 {
            sector.fill(0);
        }
    }
    log(&[file])
}

/// A log whose last write repeats a commit over several sectors, whole and torn.
fn filled_logs(project: &Path, name: &str) -> Vec<Vec<u8>> {
    let commit = [
        &[0, 0, 0, 2, 0xa5][..],
        [3, 7, 1].map(u64::to_le_bytes).as_flattened(),
        &[0; 12],
    ]
    .concat();
    let records = [raft_logs(project, name).remove(1), commit.repeat(40)].concat();
    [0u8, 0b100, 0b1_1000]
        .map(|unwritten| [&[unwritten], &records[..]].concat())
        .into()
}

/// The type of the record with which each file of the log begins.
const STATE: u32 = 5;
/// The bytes of a vote and of a log id, without their checksums.
const VOTE: usize = 18;
const LOG_ID: usize = 25;

/// Cuts records into files. Whatever follows the last whole record stays as it is.
pub fn log_files(bytes: &[u8], repairs: bool) -> Vec<Vec<u8>> {
    let (mut files, mut rest) = (vec![Vec::new()], bytes);
    while let Some((kind, repaired)) = RecordRepair::first_in(rest) {
        if kind == STATE && rest.len() < bytes.len() {
            files.push(Vec::new());
        }
        let record = rest.split_off(..repaired.len()).unwrap();
        files
            .last_mut()
            .unwrap()
            .extend(if repairs { &repaired } else { record });
    }
    files.last_mut().unwrap().extend(rest);
    files
}

/// Copies one record of the log, with new checksums.
struct RecordRepair<'b> {
    rest: &'b [u8],
    repaired: Vec<u8>,
}

impl<'b> RecordRepair<'b> {
    /// The type and the repaired bytes of the first record, if it is whole.
    fn first_in(rest: &'b [u8]) -> Option<(u32, Vec<u8>)> {
        let mut record = Self {
            rest,
            repaired: Vec::new(),
        };
        let kind = u32::from_be_bytes(record.copy(4)?.try_into().ok()?);
        match kind {
            0 => _ = record.checked(VOTE)?,
            1 => {
                record.checked(LOG_ID)?;
                let length = u32::from_le_bytes(record.checked(4)?.try_into().ok()?);
                record.copy(length as usize)?;
            }
            2 | 4 => _ = record.checked(LOG_ID)?,
            3 => record.optional(LOG_ID)?,
            STATE => {
                record.copy(1)?;
                [VOTE, LOG_ID, LOG_ID, LOG_ID]
                    .into_iter()
                    .try_for_each(|length| record.optional(length))?;
                let has_user_data = record.copy(1)? != [0];
                record.copy(has_user_data.into())?;
            }
            _ => return None,
        }
        record.replace(&u64::from(crc32fast::hash(&record.repaired)).to_be_bytes())?;
        Some((kind, record.repaired))
    }

    fn copy(&mut self, length: usize) -> Option<&'b [u8]> {
        self.rest
            .split_off(..length)
            .inspect(|bytes| self.repaired.extend(*bytes))
    }

    fn replace(&mut self, checksum: &[u8]) -> Option<()> {
        self.rest
            .split_off(..checksum.len())
            .map(|_| self.repaired.extend(checksum))
    }

    fn checked(&mut self, length: usize) -> Option<&'b [u8]> {
        let bytes = self.copy(length)?;
        self.replace(&crc32c::crc32c(bytes).to_le_bytes()).map(|()| bytes)
    }

    fn optional(&mut self, length: usize) -> Option<()> {
        if self.copy(1)? == [0] {
            Some(())
        } else {
            self.checked(length).map(drop)
        }
    }
}

/// The golden log, and the same with a second file.
pub fn raft_logs(project: &Path, _: &str) -> Vec<Vec<u8>> {
    let log = golden(project, "log").remove(0);
    let id = |index: u64| {
        [
            &[1, 0xa5][..],
            [3, 7, index].map(u64::to_le_bytes).as_flattened(),
            &[0; 4],
        ]
        .concat()
    };
    let vote = [
        &[1, 0xc3][..],
        [3, 7].map(u64::to_le_bytes).as_flattened(),
        &[1, 0, 0, 0, 0],
    ]
    .concat();
    let state = [&STATE.to_be_bytes()[..], &[1], &vote, &id(3), &id(1), &id(0), &[0; 9]].concat();
    let longer = log_files(&[&log[..], &state].concat(), true).concat();
    vec![log, longer]
}

/// The parts make a state or an error, even if the footer is still to come. A whole snapshot can be written again.
fn snapshot(bytes: &[u8]) -> bool {
    let Ok((header, parts, is_whole)) = read_snapshot(bytes) else {
        return false;
    };
    if is_whole {
        let again = read_snapshot(&snapshot_of(&header, &parts)).unwrap();
        assert!(
            again.0 == header && again.1 == parts && again.2,
            "the snapshot has changed by being written again"
        );
    }
    from_parts(parts).is_ok() && is_whole
}

fn read_snapshot(bytes: &[u8]) -> Result<(Header, Vec<Part>, bool), ReadError> {
    let ((header, mut reader), mut parts) = (Reader::open(bytes)?, Vec::new());
    loop {
        match reader.next_part() {
            Ok(Some(part)) => parts.push(part),
            end => return Ok((header, parts, end.is_ok())),
        }
    }
}

fn snapshot_of(header: &Header, parts: &[Part]) -> Vec<u8> {
    let mut bytes = Vec::new();
    format::write(&mut bytes, header, parts.iter().cloned()).unwrap();
    bytes
}

/// After eight bytes of magic, each block has a length and a body, and each of those has a checksum.
fn repaired_snapshot(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let mut rest = bytes.get_mut(8..).unwrap_or_default();
    for number in 0u64.. {
        let mut repair = |length: usize| {
            let (covered, checksum) = rest.split_off_mut(..length + 4)?.split_at_mut(length);
            checksum
                .copy_from_slice(&crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), covered).to_le_bytes());
            Some(
                covered
                    .first_chunk()
                    .map_or(0, |length| u32::from_le_bytes(*length) as usize),
            )
        };
        if repair(4).and_then(repair).is_none() {
            break;
        }
    }
    bytes
}

/// The golden snapshot, and small ones that hold a few golden parts with the parts that they depend on.
fn snapshots(project: &Path, _: &str) -> Vec<Vec<u8>> {
    let mut seeds = golden(project, "snapshot");
    let (header, ..) = read_snapshot(&seeds[0]).unwrap();
    let parts: Vec<Part> = golden(project, "Part")
        .iter()
        .map(|part| decode::<_, SECTION_LIMIT>(part).unwrap())
        .collect();
    let is_owner = |part: &&Part| {
        matches!(
            part,
            Part::Member(..) | Part::Node(..) | Part::Mailbox(..) | Part::Worker(..)
        )
    };
    for (number, chunk) in parts[1..].chunks(CHUNK).enumerate() {
        let mut owners: Vec<Part> = parts[1..][..number * CHUNK].iter().filter(is_owner).cloned().collect();
        let state = |owners: &[Part]| [&parts[..1], owners, chunk].concat();
        // Short seeds are fuzzed faster, so owners are left out in halves for as long as the rest still makes a state.
        while let Some(half) = halves(&owners).into_iter().find(|half| from_parts(state(half)).is_ok()) {
            owners = half;
        }
        seeds.push(snapshot_of(&header, &state(&owners)));
    }
    seeds
}

fn halves(parts: &[Part]) -> Vec<Vec<Part>> {
    let (first, second) = parts.split_at(parts.len() / 2);
    [first, second]
        .into_iter()
        .filter(|half| half.len() < parts.len())
        .map(<[Part]>::to_vec)
        .collect()
}

/// The number of golden parts in one seed.
const CHUNK: usize = 8;

/// The checksum of a backup comes last, so it needs no repair.
fn backup(bytes: &[u8]) -> bool {
    let Ok(mut reader) = BackupReader::open(bytes) else {
        return false;
    };
    let records: Result<Vec<_>, _> = std::iter::from_fn(|| reader.next_record().transpose()).collect();
    records.inspect(|records| assert_eq!(backup_of(records), bytes)).is_ok()
}

fn backup_of(records: &[BackupRecord]) -> Vec<u8> {
    let mut encoder = BackupEncoder::default();
    records
        .iter()
        .chain([&BackupRecord::End])
        .flat_map(|record| encoder.encode(record).unwrap())
        .collect()
}

fn some_records() -> [BackupRecord; 3] {
    let summary = BackupSummary {
        cluster: "shop".into(),
        rules: RULES,
        ..BackupSummary::default()
    };
    [
        BackupRecord::Summary(summary),
        BackupRecord::State("state".into()),
        BackupRecord::File("file".into()),
    ]
}

const OUTPUTS: [&str; 2] = [
    "1764503446123 17 e cannot open the door\n1764503446124 +17 o waiting\n1764503446125 17 o ...\n",
    "# series 7 offset 50\n3 2 o c\n\0# series 7 offset 21\n2 +2 o b\n\0# series 7 offset 0\n1 1 e a\n",
];

/// Reads the log of a child. A zero byte ends a file, and the newest file comes first.
fn output(input: &[u8]) -> bool {
    let (data, node, path) = (
        tempfile::tempdir().unwrap(),
        "n1".parse().unwrap(),
        "/shop".parse().unwrap(),
    );
    let folder = logs::log_folder(data.path(), &path);
    fs::create_dir_all(&folder).unwrap();
    for (suffix, bytes) in ["", ".1", ".2"].into_iter().zip(input.splitn(3, |byte| *byte == 0)) {
        fs::write(folder.join(format!("{}{suffix}", logs::LOG_FILE)), bytes).unwrap();
    }
    // A gap between the files is an error.
    let [last, all] = [2, usize::MAX].map(|lines| logs::tail(data.path(), &node, &path, lines).unwrap_or_default());
    let records = input.iter().filter(|byte| **byte == b'\n').count();
    assert!(last.len() <= records && all.len() <= records, "a line was read twice");
    !all.is_empty()
}
