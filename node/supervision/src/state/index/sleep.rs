//! Indexes the workers of each mailbox with `sleep`, so that waking one needs no scan of its pool.

use imbl::{OrdMap, OrdSet};
use pando_protocol::ids::Path;

use crate::state::cluster::{Cluster, DownReason};

/// The sleeping and the awake workers, by the path of their mailbox.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SleepIndex(OrdMap<Path, SleepingPool>);

/// A worker is in neither set while it goes to sleep, is stopped by an operator, or is being added or removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SleepingPool {
    pub asleep: OrdSet<Path>,
    /// These include the workers that start, back off or have failed.
    pub awake: OrdSet<Path>,
}

impl SleepIndex {
    pub fn of(&self, mailbox: &Path) -> Option<&SleepingPool> {
        self.0.get(mailbox)
    }

    /// Updates the entry of one member. Returns its mailbox, if that has the key `sleep` or has had the member as such
    /// a worker.
    pub(super) fn update(&mut self, cluster: &Cluster, path: &Path) -> Option<Path> {
        let former = self.remove(path);
        let Some(at) = cluster.sleeping_mailbox_of(path) else {
            return former;
        };
        let member = cluster.member(path)?;
        if member.down_reason() == Some(DownReason::Asleep) && !member.is_postponed() {
            self.0.entry(at.clone()).or_default().asleep.insert(path.clone());
        } else if !(member.is_asleep() || member.is_held() || member.removed) {
            self.0.entry(at.clone()).or_default().awake.insert(path.clone());
        }
        Some(at)
    }

    fn remove(&mut self, worker: &Path) -> Option<Path> {
        if self.0.is_empty() {
            return None;
        }
        let lists = |pool: &SleepingPool| pool.asleep.contains(worker) || pool.awake.contains(worker);
        let mut mailboxes = std::iter::once(worker.clone()).chain(worker.parent());
        let at = mailboxes.find(|at| self.0.get(at).is_some_and(lists))?;
        let pool = self.0.get_mut(&at)?;
        pool.asleep.remove(worker);
        pool.awake.remove(worker);
        if pool.asleep.is_empty() && pool.awake.is_empty() {
            self.0.remove(&at);
        }
        Some(at)
    }
}
