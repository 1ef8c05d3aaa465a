//! What this node can be asked about what runs on it: signals and logs.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::message::LogLine;
use pando_protocol::spec::Signal;

use crate::disk::{self, Room};
pub use crate::runner::{Presence, Signalled};
use crate::runner::{RunnerHandle, logs};
use crate::threads::Pool;

/// The children of this node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct LocalChildren {
    node: NodeName,
    data: PathBuf,
    runner: RunnerHandle,
}

impl LocalChildren {
    /// Those of `node`, with logs in the folder `data`.
    pub fn new(node: NodeName, data: PathBuf, runner: RunnerHandle) -> Self {
        Self { node, data, runner }
    }

    /// Whether this node holds a session, and how much runs here.
    pub fn presence(&self) -> Presence {
        self.runner.presence()
    }

    /// The room on the disk of the data folder; `None` where the kernel does not tell.
    pub fn room(&self) -> Option<Room> {
        disk::room(&self.data)
    }

    /// Sends a signal to what runs here at `path`.
    ///
    /// # Errors
    /// Where nothing runs here at that path, or the kernel refuses.
    pub async fn signal(&self, path: Path, signal: Signal) -> io::Result<Signalled> {
        self.runner.signal(path, signal).await
    }

    /// The last `tail` lines that a child wrote here, the oldest first. With `follow`, new lines come after them.
    ///
    /// # Errors
    /// A log exists and cannot be read.
    pub async fn lines(&self, path: Path, tail: u32, follow: bool) -> io::Result<Lines> {
        let Self { node, data, .. } = self.clone();
        let reader =
            Pool::Read.blocking(move || logs::LogReader::open(&data, &node, &path, tail as usize, follow)).await?;
        Ok(Lines { reader: Some(reader), follow })
    }
}

/// The lines of a child, which are read from disk as they are asked for.
#[derive(Debug)]
pub struct Lines {
    reader: Option<logs::LogReader>,
    follow: bool,
}

impl Lines {
    /// The next block of lines, or `None` at the end. This is not cancel-safe.
    ///
    /// # Errors
    /// The log cannot be read.
    pub async fn next(&mut self) -> io::Result<Option<Vec<LogLine>>> {
        while let Some(mut reader) = self.reader.take() {
            let block;
            (block, self.reader) = Pool::Read.blocking(move || (reader.next_block(), Some(reader))).await;
            match block? {
                None if self.follow => tokio::time::sleep(LOOK_EVERY).await,
                block => return Ok(block),
            }
        }
        Ok(None)
    }
}

/// How often a followed log is checked for new lines.
const LOOK_EVERY: Duration = Duration::from_millis(50);
