//! Manages the output of children on this node's disk.
//!
//! ```text
//!   pipes ──► capture ──► writer ──► file ──► cursor (one child) ──► reader (all children of a request)
//! ```
//!
//! The log of `/shop/web` is `<data>/logs/shop/web/output.log`, and its older parts are `output.log.1` and
//! `output.log.2`. These names contain a dot, so they can never be the folder of a child.

pub(super) mod capture;
mod cursor;
pub mod expiry;
mod file;
mod reader;
#[cfg(test)]
mod tests;
mod unwritten;
pub(super) mod writer;

use std::io;
use std::path::{Path as FilePath, PathBuf};

use pando_node_host::peer::PeerItem;
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::logs::{LogReadOptions, LogRequest};
use pando_protocol::message::LogLine;

pub use self::reader::LogReader;

/// The newest file of a child's log.
pub const LOG_FILE: &str = "output.log";
/// The number of log files that are kept for a child.
pub const LOG_FILES: u32 = 3;
/// The most bytes in one log file, unless the spec sets `log_size`.
pub const LOG_FILE_BYTES: u64 = 10 << 20;
/// The most bytes of a child's output line in one log record. A longer line is split into several records.
pub const LINE_BYTES: usize = 16 << 10;

/// This empty file marks the log of a task, which only those may read who may run tasks.
const TASK_MARK: &str = "task.mark";

/// The folder for a path below `root`. Each name in the path becomes one level of folders.
pub fn folder_of(root: &FilePath, path: &Path) -> PathBuf {
    root.join(path.as_str().trim_start_matches('/'))
}

/// The folder with the log of a child.
pub fn log_folder(data: &FilePath, path: &Path) -> PathBuf {
    folder_of(&data.join("logs"), path)
}

/// The last `lines` lines of a child on this node, oldest first. Blocks the calling thread. Fails if a log exists but
/// cannot be read completely.
#[expect(clippy::disallowed_methods, reason = "the lint checks its callers")]
pub fn tail(data: &FilePath, node: &NodeName, path: &Path, lines: usize) -> io::Result<Vec<LogLine>> {
    let tail = lines.try_into().unwrap_or(u32::MAX);
    let request = LogRequest {
        path: path.clone(),
        tail,
        follow: false,
        options: LogReadOptions::default(),
    };
    let mut reader = LogReader::open(data, node.clone(), request)?;
    let mut all = Vec::new();
    while let Some(block) = reader.next_block()? {
        for item in block {
            match item {
                PeerItem::Line(line) => all.push(line),
                PeerItem::Missing(why) | PeerItem::Failed(why) => return Err(io::Error::other(why)),
                PeerItem::Start(_) | PeerItem::Note(_) => {}
            }
        }
    }
    Ok(all)
}
