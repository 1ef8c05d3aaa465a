//! Damages the files of a stopped voter, and checks the record by which a voter notices that.
//!
//! Pando promises nothing for damage after the recorded entry, so the harms to the end of the log begin at that entry. A
//! separate check keeps the record from being old.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use pando_node_consensus::storage::aside;
use pando_node_consensus::storage::format::StoredLogId;
use pando_node_consensus::storage::last_entry::LastEntry;

use crate::chances;
use crate::machine::Machine;
use crate::surroundings::{now, shared, trace, violate};

/// A voter that runs on a working disk records an entry within this time after it has applied it.
const RECORDED_WITHIN_MS: u64 = 3_000;
/// A record waits for up to six syncs, so that limit does not hold on a slower disk. No seed draws one.
const SLOWEST_SYNC_MS: u64 = 250;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DamageKind {
    DeletedLog,
    EmptiedFile,
    CutEnd,
    ZeroedEnd,
    BitInLastEntry,
    BitInOldestFile,
    BitInSnapshot,
    BitInNodeId,
}

/// The harms by their numbers, which begin with 1.
pub const HARMS: [DamageKind; 8] = [
    DamageKind::DeletedLog,
    DamageKind::EmptiedFile,
    DamageKind::CutEnd,
    DamageKind::ZeroedEnd,
    DamageKind::BitInLastEntry,
    DamageKind::BitInOldestFile,
    DamageKind::BitInSnapshot,
    DamageKind::BitInNodeId,
];

/// The summary counts any harm under this name too, if the voter takes snapshots often.
const WITH_SMALL_LOG: &str = "any with a small log";

static INFLICTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// The names of all kinds of damage in the summary of a search.
pub fn names() -> Vec<String> {
    let harms = HARMS.iter().map(|harm| format!("{harm:?}"));
    harms.chain([WITH_SMALL_LOG.to_owned()]).collect()
}

/// The kinds of damage that this run has caused.
pub fn inflicted() -> BTreeSet<String> {
    INFLICTED.lock().expect("a lock").clone()
}

#[derive(Default)]
pub struct Damage {
    damaged: BTreeSet<usize>,
    /// For each machine, a time and the index that it must have recorded by then.
    owed: BTreeMap<usize, (u64, Option<u64>)>,
    /// For each machine, the index that its node had applied when it started. That may come from a snapshot which is
    /// ahead of the commit index in the log. The record describes only the log, so it need not name that index.
    started_with: BTreeMap<usize, Option<u64>>,
}

impl Damage {
    /// Cuts the power of a machine, and damages its files. If it lacks the file for this harm, `node.id` is hit.
    pub fn inflict(&mut self, index: usize, machine: &mut Machine, number: u64, has_small_log: bool) {
        machine.lose_power();
        machine.needs_repair = true;
        self.damaged.insert(index);
        for harm in [HARMS[number as usize - 1], DamageKind::BitInNodeId] {
            if harm.apply(machine.data()).is_ok() {
                trace(format!("{}: its files get the harm {harm:?}", machine.name()));
                let mut inflicted = INFLICTED.lock().expect("a lock");
                inflicted.insert(format!("{harm:?}"));
                inflicted.extend(has_small_log.then(|| WITH_SMALL_LOG.to_owned()));
                return;
            }
        }
    }

    pub fn check(&mut self, machines: &[Machine]) {
        for (index, machine) in machines.iter().enumerate() {
            match machine.control() {
                Some(control) => {
                    let applied = control.published.borrow().applied.map(|id| id.index);
                    self.started_with.entry(index).or_insert(applied);
                }
                None => _ = self.started_with.remove(&index),
            }
            let disk = shared().disks[index];
            let works = machine.is_active() && disk.takes_writes() && disk.sync_ms <= SLOWEST_SYNC_MS;
            let Some(control) = machine.control().filter(|_| works) else {
                self.owed.remove(&index);
                continue;
            };
            match self.owed.get(&index) {
                Some((due, _)) if now() < *due => continue,
                Some((_, owed)) if recorded(machine.data()).map(|id| id.index) < *owed => {
                    violate(
                        "a voter knows how much it has stored",
                        format!("{} has not recorded entry {owed:?}", machine.name()),
                    );
                }
                Some(_) => chances::note("a voter knows how much it has stored"),
                None => {}
            }
            if !self.damaged.contains(&index) && machine.boots > 0 {
                chances::note("a crash damages no file");
            }
            // Otherwise the healing would hide a missing sync.
            if !self.damaged.contains(&index) && aside::last_damage(machine.data()).is_some() {
                violate(
                    "a crash damages no file",
                    format!("{} has moved its files aside", machine.name()),
                );
            }
            let applied = control.published.borrow().applied.map(|id| id.index);
            let owed = applied.filter(|_| applied > self.started_with[&index]);
            self.owed.insert(index, (now() + RECORDED_WITHIN_MS, owed));
        }
    }
}

impl DamageKind {
    fn apply(self, data: &Path) -> io::Result<()> {
        let log = data.join("log");
        match self {
            Self::BitInNodeId => change(&data.join("node.id"), |bytes| bytes[20] ^= 1),
            Self::BitInSnapshot => change(&data.join("snapshot"), |bytes| bytes[20] ^= 1),
            Self::BitInOldestFile => change(log_files(&log)?.first().ok_or(io::ErrorKind::NotFound)?, |bytes| {
                bytes[4] ^= 1;
            }),
            Self::DeletedLog => {
                recorded(data).ok_or(io::ErrorKind::NotFound)?;
                fs::remove_dir_all(log)?;
                File::open(data)?.sync_all()
            }
            Self::BitInLastEntry => {
                let (file, offset) = find_recorded_entry(data)?;
                change(&file, |bytes| bytes[offset + 8] ^= 1)
            }
            Self::EmptiedFile | Self::CutEnd | Self::ZeroedEnd => {
                let (file, offset) = find_recorded_entry(data)?;
                for later in log_files(&log)?.into_iter().filter(|other| *other > file) {
                    fs::remove_file(later)?;
                }
                change(&file, |bytes| match self {
                    Self::EmptiedFile => bytes.clear(),
                    Self::CutEnd => bytes.truncate(offset + 8),
                    _ => bytes[offset..].fill(0),
                })
            }
        }
    }
}

fn recorded(data: &Path) -> Option<StoredLogId> {
    LastEntry::load(data, None).ok()?.entry
}

/// The file and the offset of the record that has appended the recorded entry.
fn find_recorded_entry(data: &Path) -> io::Result<(PathBuf, usize)> {
    let id = recorded(data).ok_or(io::ErrorKind::NotFound)?;
    let mut start = vec![0, 0, 0, 1, 0xA5];
    start.extend([id.term, id.node, id.index].into_iter().flat_map(u64::to_le_bytes));
    for file in log_files(&data.join("log"))? {
        if let Some(offset) = fs::read(&file)?.windows(start.len()).position(|bytes| bytes == start) {
            return Ok((file, offset));
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

fn log_files(log: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let paths = fs::read_dir(log)?.flatten().map(|entry| entry.path());
    Ok(paths
        .filter(|path| path.extension().is_some_and(|kind| kind == "wal"))
        .collect())
}

/// Changes a file, so that the change outlasts a power loss.
fn change(file: &Path, harm: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
    let mut bytes = fs::read(file)?;
    if bytes.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    harm(&mut bytes);
    pando_client::replace::FileReplacement::of(file).write(&bytes)
}
