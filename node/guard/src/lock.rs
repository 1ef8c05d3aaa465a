//! Implements the lock of a data folder.
//! The node, the guard, the reapers and the [sentinel](crate::sentinel) all hold the same lock. So a free lock proves
//! that all of them are gone.
#![expect(clippy::disallowed_methods, reason = "the lint checks the callers of `GuardLock`")]

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::FlockOperation;

use super::remedy;

/// The name of the lock in the data folder.
pub const LOCK_FILE: &str = "guard.lock";

/// The pause between two attempts.
const RETRY: Duration = Duration::from_millis(5);

/// The reason why the lock of a data folder was not acquired.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds the lock.
    #[error(
        "the data folder {} is in use (its {LOCK_FILE} was held for {waited:?}): another node runs on it, or the \
         guard of a dead node is still killing its children; stop the other node, or give this node a data folder of \
         its own",
        data.display()
    )]
    Held {
        /// The data folder.
        data: PathBuf,
        /// How long this process waited.
        waited: Duration,
    },
    /// The file cannot be created or locked.
    #[error("cannot make and lock {}: {}, then start the node again", path.display(), remedy(source))]
    Io {
        /// The path of the lock file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

/// A held lock. It is released when this descriptor and all its copies in the guard and the reapers are closed. That
/// happens at the latest when those processes end.
#[derive(Debug)]
pub struct GuardLock {
    file: File,
}

/// Takes over a descriptor that holds the lock.
impl From<OwnedFd> for GuardLock {
    fn from(held: OwnedFd) -> Self {
        Self { file: held.into() }
    }
}

impl AsFd for GuardLock {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl GuardLock {
    /// Locks a data folder, and creates it if necessary. Blocks the calling thread for at most `wait`, and fails with
    /// [`LockError::Held`] if another process holds the lock for all that time.
    pub fn acquire(data: &Path, wait: Duration) -> Result<Self, LockError> {
        let path = data.join(LOCK_FILE);
        let io = |source| LockError::Io {
            path: path.clone(),
            source,
        };
        fs::create_dir_all(data).map_err(io)?;
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(io)?;
        Self::lock(file, data, wait)
    }

    /// Locks a data folder, and blocks for at most `wait` if another process holds the lock. Unlike [`Self::acquire`],
    /// this opens an existing lock file read-only, so it also works while the file system is frozen and blocks all
    /// writes.
    pub fn acquire_existing(data: &Path, wait: Duration) -> Result<Self, LockError> {
        match File::open(data.join(LOCK_FILE)).map(|file| Self::lock(file, data, wait)) {
            // Fall back to opening the file for writing. It may be missing, or be on NFS, which locks only files that
            // are open for writing.
            Err(_) | Ok(Err(LockError::Io { .. })) => Self::acquire(data, wait),
            Ok(locked) => locked,
        }
    }

    fn lock(file: File, data: &Path, wait: Duration) -> Result<Self, LockError> {
        let began = Instant::now();
        loop {
            match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => return Ok(Self { file }),
                Err(rustix::io::Errno::WOULDBLOCK | rustix::io::Errno::INTR) if began.elapsed() < wait => {
                    std::thread::sleep(RETRY);
                }
                Err(rustix::io::Errno::WOULDBLOCK) => {
                    return Err(LockError::Held {
                        data: data.into(),
                        waited: wait,
                    });
                }
                Err(error) => {
                    return Err(LockError::Io {
                        path: data.join(LOCK_FILE),
                        source: error.into(),
                    });
                }
            }
        }
    }

    /// The metadata of the locked file, even if another file has taken its path since.
    pub fn metadata(&self) -> io::Result<fs::Metadata> {
        self.file.metadata()
    }

    /// Duplicates the descriptor. The copy holds the lock too.
    pub fn share(&self) -> io::Result<OwnedFd> {
        self.file.as_fd().try_clone_to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guard_lock_is_free_only_when_all_its_descriptors_are_closed() {
        let data = tempfile::tempdir().unwrap();
        let lock = GuardLock::acquire(data.path(), Duration::ZERO).unwrap();
        let copy = lock.share().unwrap();
        drop(lock);
        let refused = GuardLock::acquire(data.path(), Duration::from_millis(20)).unwrap_err();
        assert!(refused.to_string().contains("is in use"), "{refused}");
        drop(copy);
        // Allow a long wait. If another test forks now, its child holds a copy of the lock until the exec.
        GuardLock::acquire(data.path(), Duration::from_secs(20)).unwrap();
    }
}
