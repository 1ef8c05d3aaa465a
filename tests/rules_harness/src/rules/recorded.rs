//! Reads and writes the recorded logs.
//!
//! ```text
//!   tests/fixtures/rules/v2/groups.log    one folder for each version, one file for each log
//!     state 1f0c…                         the hash of the whole state at the end, with the texts of its events
//!     0a31…                               one entry on each line, as a voter stores it
//! ```

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use pando_protocol::codec::{ENTRY_LIMIT, decode, encode};
use pando_supervision::{Batch, Cluster, Command, Stamp, apply};

use super::replay::hash;

/// The commands of a cluster, from its first one on.
pub type Log = Vec<(Stamp, Command)>;

/// The content of one file.
#[derive(Debug)]
pub struct Recorded {
    /// The folder and the name of the file, such as `v2/groups.log`.
    pub name: String,
    /// The version of the rules that the folder names.
    pub version: u32,
    /// The recorded hash of the state at the end.
    pub hash: u64,
    /// The commands.
    pub log: Log,
}

/// Reads all recorded logs.
pub fn read_all() -> Vec<Recorded> {
    (2..=pando_supervision::RULES).flat_map(read_version).collect()
}

/// Records a log with the hash that this build gives it.
pub fn write(version: u32, name: &str, log: &Log) {
    let mut text = format!("state {:016x}\n", final_hash(log));
    for (stamp, command) in log {
        let batch = Batch {
            stamp: *stamp,
            commands: vec![command.clone()],
        };
        for byte in encode::<ENTRY_LIMIT>(&batch).expect("an entry can be encoded") {
            write!(text, "{byte:02x}").expect("a string takes any text");
        }
        text.push('\n');
    }
    fs::create_dir_all(folder(version)).expect("the folder can be made");
    fs::write(file(version, name), text).expect("the log can be written");
}

/// The file of the log with this name, which has no extension.
pub fn file(version: u32, name: &str) -> PathBuf {
    folder(version).join(format!("{name}.log"))
}

/// The hash of the state at the end of a log.
pub fn final_hash(log: &[(Stamp, Command)]) -> u64 {
    let mut cluster = Cluster::default();
    for (stamp, command) in log {
        apply(&mut cluster, *stamp, command.clone());
    }
    hash(&cluster).expect("the state can be encoded")
}

fn folder(version: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../fixtures/rules/v{version}"))
}

fn read_version(version: u32) -> Vec<Recorded> {
    let entries = fs::read_dir(folder(version))
        .unwrap_or_else(|error| panic!("version {version} of the rules has no logs ({error}): record them"));
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.expect("it can be listed").path()).collect();
    files.sort();
    files.iter().map(|file| read(version, file)).collect()
}

fn read(version: u32, file: &Path) -> Recorded {
    let text = fs::read_to_string(file).expect("the log can be read");
    let (state, entries) = text.split_once('\n').expect("the state stands above the log");
    let hash = state.strip_prefix("state ").expect("the first line has the state");
    Recorded {
        name: format!("v{version}/{}", file.file_name().expect("it is a file").display()),
        version,
        hash: u64::from_str_radix(hash, 16).expect("the hash is a number"),
        log: entries.lines().flat_map(commands_of).collect(),
    }
}

fn commands_of(line: &str) -> Log {
    let byte = |at| u8::from_str_radix(&line[at..at + 2], 16).expect("a byte has two digits");
    let bytes: Vec<u8> = (0..line.len()).step_by(2).map(byte).collect();
    let Batch { stamp, commands } = decode::<Batch, ENTRY_LIMIT>(&bytes).expect("a stored entry stays readable");
    commands.into_iter().map(|command| (stamp, command)).collect()
}
