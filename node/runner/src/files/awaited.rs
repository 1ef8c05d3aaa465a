//! Remembers which runs wait for their files, so that `pando explain` can say so.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::live::LiveRun;

const WRITING: &str = "writes its files";

/// For each run that waits for its files, the path of its child and what the node does.
type WaitingRuns = BTreeMap<Incarnation, (Path, String)>;

/// A shared list of the runs that wait for their files. Clones refer to the same list.
#[derive(Clone, Default)]
pub struct AwaitedFiles(Arc<Mutex<WaitingRuns>>);

/// Removes a run from the list when it is dropped.
pub(super) struct AwaitedFile(AwaitedFiles, Incarnation);

impl AwaitedFiles {
    pub(super) fn add(&self, child: &Path, run: Incarnation) -> AwaitedFile {
        self.runs().insert(run, (child.clone(), WRITING.into()));
        AwaitedFile(self.clone(), run)
    }

    /// A status text for each waiting run at and below a path. Such a run has no process yet that could send its own
    /// status.
    pub fn statuses(&self, below: Option<&Path>) -> Vec<(Incarnation, LiveRun)> {
        let runs = self.runs();
        let asked = runs
            .iter()
            .filter(|(_, (child, _))| below.is_none_or(|top| child.is_within(top)));
        let status = |text: &String| LiveRun {
            status: Some(text.clone()),
            ..LiveRun::default()
        };
        asked.map(|(run, (_, text))| (*run, status(text))).collect()
    }

    fn runs(&self) -> MutexGuard<'_, WaitingRuns> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AwaitedFile {
    /// Names a file in the run's status for as long as `download` takes.
    pub async fn during_download<T>(&self, file: &str, download: impl Future<Output = T>) -> T {
        self.show(format!("downloads {file:?}"));
        let result = download.await;
        self.show(WRITING.into());
        result
    }

    fn show(&self, status: String) {
        self.0.runs().entry(self.1).and_modify(|(_, shown)| *shown = status);
    }
}

impl Drop for AwaitedFile {
    fn drop(&mut self) {
        self.0.runs().remove(&self.1);
    }
}
