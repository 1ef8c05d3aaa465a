//! Tracks how slow and how full the disk of the data folder is, and gives advice if it refuses a write.
//!
//! Any file operation can hang for minutes. It therefore runs on `DiskThreads` or on a thread of its own, and never on
//! a thread that serves anything else. `node/clippy.toml` enforces that.

mod delays;
pub mod folder;
mod reserve;
pub mod room;
mod space;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pando_client::replace::FileReplacement;
pub use pando_node_guard::remedy;
use pando_protocol::disk::FolderUsage;
use rustix::io::Errno;
use tokio::time::Instant;

use self::delays::Delays;
pub use self::delays::DiskOperation;
pub use self::reserve::Reserve;
pub use self::space::{DiskSpace, Fullness};
use crate::threads::DiskThreads;

/// The pause between two inspections. A node that writes nothing notices a frozen disk at most this late.
const INSPECT_EVERY: Duration = Duration::from_secs(2);
/// The inspection removes this file, which never exists. That writes nothing, but it waits if the file system is frozen.
const ABSENT_FILE: &str = ".probe";
/// A disk whose operations take longer than this is of no use for an election.
const WRITE_LIMIT: Duration = Duration::from_millis(600);
/// A disk counts as full for this long after it has refused a write.
const REFUSAL_COUNTS_FOR: Duration = Duration::from_secs(3);
/// The time that a node needs to find the child that has filled its disk, and the leader to record that.
const FILLER_KNOWN_AFTER: Duration = Duration::from_secs(5);
/// The report of a crash waits at most this long for the free space of the disk.
const MEASURE_LIMIT: Duration = Duration::from_millis(50);

/// The disk of a data folder. Clones share the measurements. No method blocks the calling thread.
#[derive(Debug, Clone)]
pub struct Disk {
    folder: Arc<Path>,
    delays: Delays,
    findings: Arc<Mutex<Findings>>,
}

#[derive(Debug, Default)]
struct Findings {
    space: Option<DiskSpace>,
    fullness: Fullness,
    full_since: Option<Instant>,
    /// When the disk last refused a write for lack of room. A quota shows only in this way.
    refused: Option<Instant>,
    breakage: Option<Errno>,
    largest: Option<FolderUsage>,
}

impl Disk {
    /// The disk of this folder, with no measurements yet.
    pub fn new(folder: impl Into<PathBuf>) -> Self {
        Self {
            folder: folder.into().into(),
            delays: Delays::default(),
            findings: Arc::default(),
        }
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

    /// The space on the disk at the last inspection. It is `None` if the kernel did not report it.
    pub fn space(&self) -> Option<DiskSpace> {
        self.findings().space
    }

    /// How full the disk is. One that refuses writes counts as full.
    pub fn fullness(&self) -> Fullness {
        let findings = self.findings();
        let has_refused = findings.refused.is_some_and(|at| at.elapsed() < REFUSAL_COUNTS_FOR);
        if has_refused || findings.breakage.is_some() {
            Fullness::Full
        } else {
            findings.fullness
        }
    }

    /// The error of the last inspection, if the file system is read-only or has failed.
    pub fn breakage(&self) -> Option<Errno> {
        self.findings().breakage
    }

    /// Whether the disk is so full that the node takes no new children.
    pub fn is_full(&self) -> bool {
        self.fullness() == Fullness::Full
    }

    /// Whether the free space is so near to the margin that old data is evicted now and then.
    pub fn is_short(&self) -> bool {
        self.space().is_some_and(|space| !space.has_margin(300))
    }

    /// Notes that a write has failed for lack of room, or still waits for it.
    pub fn note_refusal(&self) {
        self.findings().refused = Some(Instant::now());
    }

    /// Waits until the disk is not full.
    pub async fn until_room(&self) {
        while self.is_full() {
            tokio::time::sleep(room::RETRY_EVERY).await;
        }
    }

    /// The largest folder of a child. It is measured only while the disk is nearly full.
    pub fn largest_folder(&self) -> Option<FolderUsage> {
        self.findings().largest.clone()
    }

    /// Sets [`Self::largest_folder`].
    pub fn set_largest_folder(&self, largest: Option<FolderUsage>) {
        self.findings().largest = largest;
    }

    fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner)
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

    /// Replaces a file in the data folder with a [`FileReplacement`]. Two calls for one file must not overlap. If the
    /// disk is full, this uses [`Reserve::Records`].
    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    pub async fn replace(&self, name: &str, bytes: Vec<u8>) -> io::Result<()> {
        let file = FileReplacement::of(&self.folder.join(name));
        let delays = self.delays.clone();
        let _simulated = self.simulated_operation();
        let folder = self.folder.clone();
        let write = move || loop {
            match file.write_timed(&bytes, || delays.begin(), || delays.begin_sync()) {
                Err(error) if room::is_lacking(&error) && Reserve::Records.release(&folder) => {}
                written => return written,
            }
        };
        DiskThreads::Small.run(write).await
    }

    /// A simulated disk takes its time before a step, and not within it. This measures that time.
    fn simulated_operation(&self) -> Option<DiskOperation> {
        crate::simulated::simulator().map(|_| self.operation())
    }

    /// For how long the oldest unfinished operation has been waiting for the disk.
    pub fn hangs_for(&self) -> Duration {
        self.delays.longest_running()
    }

    /// Measures the space on the disk. This waits while the file system is frozen.
    pub async fn inspect(&self) {
        let folder = self.folder.clone();
        let (breakage, space) = self
            .run(move || (inspect(&folder), DiskSpace::of_folder(&folder)))
            .await;
        self.findings().breakage = breakage;
        self.note_space(space);
    }

    /// If the disk has just become full, this waits until the leader can know which child has filled it.
    pub async fn until_filler_is_known(&self) {
        let folder = self.folder.clone();
        let measure = DiskThreads::Read.run(move || DiskSpace::of_folder(&folder));
        if let Ok(space) = tokio::time::timeout(MEASURE_LIMIT, measure).await {
            self.note_space(space);
        }
        let Some(since) = self.findings().full_since else {
            return;
        };
        tokio::time::sleep_until(since + FILLER_KNOWN_AFTER).await;
    }

    fn note_space(&self, space: Option<DiskSpace>) {
        let mut findings = self.findings();
        findings.fullness = space.map_or(Fullness::Roomy, |space| space.fullness(findings.fullness));
        findings.full_since =
            (findings.fullness == Fullness::Full).then(|| findings.full_since.unwrap_or_else(Instant::now));
        findings.space = space;
    }

    /// Whether a write would succeed soon. A disk that is only slow passes this test.
    pub async fn can_write(&self) -> bool {
        !self.is_full()
            && self.hangs_for() < WRITE_LIMIT
            && tokio::time::timeout(WRITE_LIMIT, self.inspect()).await.is_ok()
    }

    /// Keeps [`Self::space`] and [`Self::delay`] current, even if nothing else uses the disk. This never returns.
    pub async fn watch(self) {
        loop {
            self.inspect().await;
            tokio::time::sleep(INSPECT_EVERY).await;
        }
    }
}

/// The code of an error, if it means that the whole file system is read-only or has failed.
pub fn breakage_of(error: &io::Error) -> Option<Errno> {
    Errno::from_io_error(error).filter(|code| matches!(*code, Errno::ROFS | Errno::IO | Errno::STALE | Errno::NOTCONN))
}

/// Returns why the file system refuses writes, if it does. This writes nothing.
#[expect(clippy::disallowed_methods, reason = "runs on the disk threads")]
fn inspect(folder: &Path) -> Option<Errno> {
    if let Err(error) = std::fs::remove_file(folder.join(ABSENT_FILE))
        && let Some(breakage) = breakage_of(&error)
    {
        return Some(breakage);
    }
    // A file system that has shut itself down may still be mounted as writable.
    let existing = Reserve::Records.pieces(folder).last()?;
    breakage_of(&std::fs::File::options().write(true).open(existing).err()?)
}
