//! Allows one file operation at a time in a child's folder, and limits the threads of all such operations.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, Weak};

use tokio::sync::{Mutex, Semaphore};

/// The most steps of each length that run at once. Others wait.
const AT_ONCE: usize = 8;

/// How long a step may take. A short one never waits for long ones in other folders.
#[derive(Clone, Copy)]
pub(super) enum StepLength {
    /// It handles small files and lists.
    Short,
    /// It handles packages or downloads.
    Long,
}

pub(super) struct FolderLocks {
    locks: std::sync::Mutex<BTreeMap<String, Weak<Mutex<()>>>>,
    threads: [Arc<Semaphore>; 2],
}

impl Default for FolderLocks {
    fn default() -> Self {
        Self {
            locks: Default::default(),
            threads: [AT_ONCE; 2].map(|count| Arc::new(Semaphore::new(count))),
        }
    }
}

impl FolderLocks {
    /// Waits for the lock of a folder, which is held until the result is dropped.
    pub async fn take(&self, folder: &str, length: StepLength) -> impl Send + use<> {
        let lock = self.lock_of(folder).lock_owned().await;
        (lock, self.threads[length as usize].clone().acquire_owned().await)
    }

    fn lock_of(&self, folder: &str) -> Arc<Mutex<()>> {
        let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(folder).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(folder.into(), Arc::downgrade(&lock));
        lock
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_short_file_operation_waits_only_for_operations_in_the_same_folder() {
        let folder_locks = FolderLocks::default();
        let take = |folder: &str, length| folder_locks.take(folder, length).now_or_never();
        let slow = Vec::from_iter((0..AT_ONCE).map(|worker| take(&format!("web/{worker}"), StepLength::Long).unwrap()));
        assert!((0..100).all(|other| take(&format!("edge/{other}"), StepLength::Short).is_some()));
        assert!(take("web/1", StepLength::Short).is_none());
        drop(slow);
        assert!(take("web/1", StepLength::Short).is_some());
        assert_eq!(folder_locks.locks.lock().unwrap().len(), 1);
    }
}
