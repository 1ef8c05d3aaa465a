//! The disk of a node's data folder: how slow and how full it is, and what to advise if it refuses a write.
//!
//! Any file operation can hang for minutes. It therefore runs on `DiskThreads` or on a thread of its own, and never on
//! a thread that serves anything else. `node/clippy.toml` enforces that.

mod delays;
pub mod folder;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

pub use pando_node_guard::remedy;
use pando_protocol::replace::FileReplacement;

use self::delays::Delays;
pub use self::delays::DiskOperation;
use crate::threads::DiskThreads;

/// The pause between two probes. A node that writes nothing notices a frozen disk at most this late.
const PROBE_EVERY: Duration = Duration::from_secs(2);
/// The probe removes this file, which never exists. That writes nothing, but it waits if the file system is frozen.
const PROBE_FILE: &str = ".probe";
/// A disk whose operations take longer than this is of no use for an election.
const WRITE_LIMIT: Duration = Duration::from_millis(600);

/// The disk of a data folder. Clones share the measurements. No method blocks the calling thread.
#[derive(Debug, Clone)]
pub struct Disk {
    folder: Arc<Path>,
    delays: Delays,
    space: Arc<Mutex<Option<DiskSpace>>>,
}

/// The free and total space of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The bytes that an unprivileged process may still write.
    pub free: u64,
    /// The total size in bytes.
    pub size: u64,
}

impl Disk {
    /// The disk of this folder, with no measurements yet.
    pub fn new(folder: impl Into<PathBuf>) -> Self {
        Self { folder: folder.into().into(), delays: Delays::default(), space: Arc::default() }
    }

    /// The data folder.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The longest time that one sync or small file operation took within the last ten seconds, or has taken so far.
    pub fn delay(&self) -> Duration {
        self.delays.longest()
    }

    /// The duration of the disk's operations, if it is slow enough for a warning. A disk is slow if one operation took
    /// a second or more within the last ten seconds, or if each of the last three syncs took 100 ms or more.
    pub fn slowness(&self) -> Option<Duration> {
        self.delays.slowness()
    }

    /// The space on the disk at the last probe. It is `None` if the kernel did not report it.
    pub fn space(&self) -> Option<DiskSpace> {
        *self.space.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins to time one small file operation for [`Self::delay`]. It ends when the result is dropped.
    pub fn operation(&self) -> DiskOperation {
        self.delays.begin()
    }

    /// Works like [`Self::operation`] for a sync.
    pub fn sync_operation(&self) -> DiskOperation {
        self.delays.begin_sync()
    }

    /// Does one small file operation on another thread, and times it.
    pub async fn run<T: Send + 'static>(&self, step: impl FnOnce() -> T + Send + 'static) -> T {
        let delays = self.delays.clone();
        let _simulated = self.simulated_operation();
        DiskThreads::Small.run(move || delays.time(step)).await
    }

    /// Replaces a file in the data folder with a [`FileReplacement`]. Two calls for one file must not overlap.
    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    pub async fn replace(&self, name: &str, bytes: Vec<u8>) -> io::Result<()> {
        let file = FileReplacement::of(&self.folder.join(name));
        let delays = self.delays.clone();
        let _simulated = self.simulated_operation();
        DiskThreads::Small.run(move || file.write_timed(&bytes, || delays.begin(), || delays.begin_sync())).await
    }

    /// A simulated disk takes its time before a step, and not within it. This measures that time.
    fn simulated_operation(&self) -> Option<DiskOperation> {
        crate::simulated::simulator().map(|_| self.operation())
    }

    /// For how long the oldest unfinished operation has been waiting for the disk.
    pub fn hangs_for(&self) -> Duration {
        self.delays.longest_running()
    }

    /// Waits while the file system is frozen.
    pub async fn thawed(&self) {
        let folder = self.folder.clone();
        self.run(move || probe(&folder)).await;
    }

    /// Whether a write would succeed soon. A disk that is only slow passes this test.
    pub async fn can_write(&self) -> bool {
        self.hangs_for() < WRITE_LIMIT && tokio::time::timeout(WRITE_LIMIT, self.thawed()).await.is_ok()
    }

    /// Keeps [`Self::space`] and [`Self::delay`] current, even if nothing else uses the disk. This never returns.
    pub async fn watch(self) {
        loop {
            let folder = self.folder.clone();
            let space = self.run(move || probe(&folder)).await;
            *self.space.lock().unwrap_or_else(PoisonError::into_inner) = space;
            tokio::time::sleep(PROBE_EVERY).await;
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "runs on the disk threads")]
fn probe(folder: &Path) -> Option<DiskSpace> {
    _ = std::fs::remove_file(folder.join(PROBE_FILE));
    let stats = rustix::fs::statvfs(folder).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
    Some(DiskSpace { free: bytes(stats.f_bavail), size: bytes(stats.f_blocks) })
}
