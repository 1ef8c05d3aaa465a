//! Keeps a margin free on the disk by deleting the oldest logs, files, packages and images to make room for new ones.
//! The functions that take a file block.

use std::fs::File;
use std::io;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::DiskSpace;

/// The pause before something that waits for room checks again.
pub const RETRY_EVERY: Duration = Duration::from_millis(250);
/// Eviction begins if less than this percentage of the margin is free. A busy node thus stays clear of the margin.
const EVICT_BELOW: u64 = 150;
/// Eviction ends at this percentage, so that it is not needed again for the next write.
const EVICT_UNTIL: u64 = 200;
/// A snapshot leaves this percentage of the margin, so that children can still write.
const SNAPSHOT_LEAVES: u64 = 5;
/// After a search that has freed too little, the next one waits this many times as long as that search took.
const REST_FACTOR: u32 = 20;
/// The upper limit of that wait, because the search may have hung on a frozen disk.
const LONGEST_REST: Duration = Duration::from_secs(60);

/// Deletes the oldest data that the node can do without, until the function returns true. The file is on the disk that
/// needs room.
pub type Evictor = Box<dyn Fn(&File, &dyn Fn() -> bool) + Send + Sync>;

/// A process has one data folder. Simulated nodes and tests of single parts evict nothing.
static EVICTOR: OnceLock<Evictor> = OnceLock::new();
/// When the next eviction may begin. The lock also lets only one run at a time.
static NEXT_EVICTION: Mutex<Option<Instant>> = Mutex::new(None);

/// Sets the evictor of this process. Only the first call counts.
pub fn set_evictor(evictor: Evictor) {
    _ = EVICTOR.set(evictor);
}

/// Makes room for `bytes` more on the disk of `file`, and fails if they would still reach into the margin.
pub fn ensure(file: &File, bytes: u64) -> io::Result<()> {
    if make(file, bytes) || leaves(file, bytes, 100) {
        return Ok(());
    }
    let why = "the disk is almost full: free space there, with the help of `pando node disk`";
    Err(io::Error::new(io::ErrorKind::StorageFull, why))
}

/// Works like [`ensure`], but allows most of the margin, because a snapshot lets the Raft log shrink.
pub fn ensure_for_snapshot(file: &File, bytes: u64) -> io::Result<()> {
    if make(file, bytes) || leaves(file, bytes, SNAPSHOT_LEAVES) {
        Ok(())
    } else {
        Err(rustix::io::Errno::NOSPC.into())
    }
}

/// Evicts old data if `bytes` more would come near the margin. Returns whether they stay clear of it now.
pub fn make(file: &File, bytes: u64) -> bool {
    if leaves(file, bytes, EVICT_BELOW) {
        return true;
    }
    let mut next = NEXT_EVICTION.lock().unwrap_or_else(PoisonError::into_inner);
    let began = Instant::now();
    let is_due = next.is_none_or(|next| next <= began) && !leaves(file, bytes, EVICT_BELOW);
    if let Some(evict) = EVICTOR.get()
        && is_due
    {
        evict(file, &|| leaves(file, bytes, EVICT_UNTIL));
        let rest = (began.elapsed() * REST_FACTOR).min(LONGEST_REST);
        *next = (!leaves(file, bytes, EVICT_BELOW)).then(|| Instant::now() + rest);
    }
    leaves(file, bytes, EVICT_BELOW)
}

/// Whether a write has failed because the disk or the quota has no bytes or no inodes left.
pub fn is_lacking(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn leaves(file: &File, bytes: u64, percent: u64) -> bool {
    DiskSpace::of_file(file).is_none_or(|space| space.after(bytes).has_margin(percent))
}
