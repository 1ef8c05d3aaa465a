//! Remembers which download each starting run waits for, so that `pando explain` can name it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::live::LiveRun;

/// For each run that waits for a download, the path of its child and the name of the file.
type WaitingRuns = BTreeMap<Incarnation, (Path, String)>;

/// A shared list of the runs that wait for a download. Clones refer to the same list.
#[derive(Clone, Default)]
pub struct AwaitedFiles(Arc<Mutex<WaitingRuns>>);

/// Removes a run from the list when it is dropped.
pub(super) struct AwaitedFile(AwaitedFiles, Incarnation);

impl AwaitedFiles {
    pub(super) fn add(&self, child: &Path, run: Incarnation, file: &str) -> AwaitedFile {
        self.runs().insert(run, (child.clone(), file.to_owned()));
        AwaitedFile(self.clone(), run)
    }

    /// A status text for each waiting run at and below a path. Such a run has no process yet that could send its own
    /// status.
    pub fn statuses(&self, below: Option<&Path>) -> Vec<(Incarnation, LiveRun)> {
        let runs = self.runs();
        let asked = runs.iter().filter(|(_, (child, _))| below.is_none_or(|top| child.is_within(top)));
        let status = |file| LiveRun { status: Some(format!("downloads {file:?}")), ..LiveRun::default() };
        asked.map(|(run, (_, file))| (*run, status(file))).collect()
    }

    fn runs(&self) -> MutexGuard<'_, WaitingRuns> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for AwaitedFile {
    fn drop(&mut self) {
        self.0.runs().remove(&self.1);
    }
}
