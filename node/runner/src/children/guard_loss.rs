//! Makes sure that no child is left after the guard has died.

use std::path::Path;
use std::time::Duration;

use pando_node_guard::{GuardLock, LockError, SweepError, sweep, sys, tree};
use rustix::process::{Pid, WaitOptions};

/// How long the reapers of a dead guard get to kill their process trees and exit. They usually need only milliseconds.
/// After this time the node kills the reapers and their processes itself, because the children must be gone before the
/// lease runs out.
const REAPERS_LIMIT: Duration = Duration::from_millis(250);
/// How long the kernel gets to end the reapers after they were killed.
const KILL_LIMIT: Duration = Duration::from_secs(2);

/// The reason why processes of a dead guard may be left.
#[derive(Debug, thiserror::Error)]
pub enum LossError {
    /// A reaper is still alive.
    #[error("the reapers of the dead guard did not end")]
    Reapers(#[from] LockError),
    /// A child is still alive.
    #[error("children of the dead guard did not end")]
    Children(#[from] SweepError),
}

/// Waits until the reapers of a dead guard are gone, and kills those that take too long. Then it kills all leftover
/// processes of children. Returns the lock of the data folder, which it has acquired again. Blocks the calling thread.
#[expect(
    clippy::disallowed_methods,
    reason = "on a spare thread, after the children were killed"
)]
pub fn clean_up(data: &Path, mark: &str, reapers: &[u32]) -> Result<GuardLock, LossError> {
    let lock = match GuardLock::acquire_existing(data, REAPERS_LIMIT) {
        Ok(lock) => lock,
        Err(_) => {
            kill_adopted(reapers);
            GuardLock::acquire_existing(data, KILL_LIMIT)?
        }
    };
    sweep(mark)?;
    wait_for_adopted(reapers);
    Ok(lock)
}

/// Kills those of `reapers` that have become children of this process since the guard died. An id that is not a child
/// is skipped, because it may belong to an unrelated process by now.
fn kill_adopted(reapers: &[u32]) {
    for pid in reapers
        .iter()
        .filter_map(|pid| Pid::from_raw(i32::try_from(*pid).ok()?))
    {
        if tree::is_child(pid) {
            let _ = sys::signal_process(pid, libc::SIGKILL);
        }
    }
}

fn wait_for_adopted(reapers: &[u32]) {
    for pid in reapers
        .iter()
        .filter_map(|pid| Pid::from_raw(i32::try_from(*pid).ok()?))
    {
        // Reap a reaper that this process inherited when the guard died. Ignore an error, which means that the reaper
        // ended before the guard and so was never inherited.
        let _ = rustix::process::waitpid(Some(pid), WaitOptions::NOHANG);
    }
}
