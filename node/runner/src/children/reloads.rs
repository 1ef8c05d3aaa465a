//! Gives a process that runs the new content of its files with `reload = true`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pando_node_host::threads::Pool;
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::spec::ProcessSpec;
use tokio::task::{AbortHandle, JoinSet};

use crate::files::NodeFiles;
use crate::own_folder;

/// The pause before the files are tried again.
const PAUSE: Duration = Duration::from_secs(5);

/// The runs whose new files are on their way.
pub struct Reloads {
    files: NodeFiles,
    under_way: BTreeMap<Incarnation, AbortHandle>,
    tasks: JoinSet<(Incarnation, bool)>,
}

impl Reloads {
    pub fn new(files: NodeFiles) -> Self {
        Self { files, under_way: BTreeMap::new(), tasks: JoinSet::new() }
    }

    /// Begins to write the files of `spec`, instead of those of an earlier spec.
    pub fn begin(&mut self, path: Path, run: Incarnation, spec: Arc<ProcessSpec>) {
        let files = self.files.clone();
        let install = async move {
            let Err(why) = files.install((&path, run), &own_folder::name(&path, run, &spec), spec).await else {
                return (run, true);
            };
            tracing::warn!(%path, why, "a child cannot get its new files yet, so it runs on with the old ones");
            tokio::time::sleep(PAUSE).await;
            (run, false)
        };
        self.cancel(run);
        self.under_way.insert(run, self.tasks.spawn_on(install, &Pool::Work.handle()));
    }

    /// The files of a run that ends must not replace those of its successor.
    pub fn cancel(&mut self, run: Incarnation) {
        self.under_way.remove(&run).iter().for_each(AbortHandle::abort);
    }

    /// The next run whose try has ended, and whether it has its files now. This is cancel-safe.
    pub async fn next(&mut self) -> Option<(Incarnation, bool)> {
        loop {
            if let Ok((task, (run, has_files))) = self.tasks.join_next_with_id().await?
                && self.under_way.get(&run).is_some_and(|newest| newest.id() == task)
            {
                self.under_way.remove(&run);
                return Some((run, has_files));
            }
        }
    }
}
