//! Chooses the folder below `work/` that belongs to a run, and deletes it afterwards if it is temporary.
//!
//! A child that a spec file declares uses the same folder for all its runs. Dynamic children and tasks get a new name
//! each time, so their folders would fill the disk. Each of their runs therefore gets a temporary folder, which is
//! deleted when the run ends.

use std::path::{Path as FilePath, PathBuf};
use std::{fs, io};

use pando_node_guard::container;
use pando_node_guard::procfs::ensure_no_mount_in;
use pando_node_host::threads::DiskThreads;
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::spec::{OnDisconnect, ProcessSpec};
use tokio::sync::watch;

/// The folder below `work/` that holds the temporary folders of runs. No tree can have this name.
pub const OF_RUNS: &str = ".runs";

/// The own folder of a run, relative to `work/`.
pub fn name(child: &Path, run: Incarnation, spec: &ProcessSpec) -> String {
    if spec.is_transitory() {
        format!("{OF_RUNS}/{}", run.0)
    } else {
        child.as_str()[1..].into()
    }
}

/// Deletes the temporary folders of runs. Clones share the list of deletions in progress.
#[derive(Debug, Clone)]
pub struct RunFolders {
    work: PathBuf,
    /// The runs whose folders are being deleted. If such a run restarts with the same folder, it must wait for the
    /// deletion.
    deleting: watch::Sender<Vec<Incarnation>>,
}

impl RunFolders {
    /// Manages the temporary folders below this `work/`.
    pub fn new(work: PathBuf) -> Self {
        Self {
            work,
            deleting: watch::Sender::default(),
        }
    }

    /// Deletes the temporary folders of a run that has ended, if it has any. This does not wait, because a folder may
    /// be large.
    pub fn discard(&self, run: Incarnation, spec: &ProcessSpec) {
        let own = spec.is_transitory().then(|| format!("{OF_RUNS}/{}", run.0));
        let of_container = spec.image.as_ref().map(|_| container::changes_folder(run.0));
        let folders: Vec<PathBuf> = own
            .into_iter()
            .chain(of_container)
            .map(|name| self.work.join(name))
            .collect();
        if folders.is_empty() {
            return;
        }
        // Track the deletion only for a child with `on_disconnect = "continue"`. Only such a child can restart with the
        // same incarnation, and so with the same folder, and must then wait until the deletion is done.
        let deleting = (spec.on_disconnect == OnDisconnect::Continue).then(|| self.deleting.clone());
        deleting
            .iter()
            .for_each(|deleting| deleting.send_modify(|runs| runs.push(run)));
        DiskThreads::Bulk.detach(move || {
            folders.iter().for_each(|folder| delete(folder));
            let remove = |runs: &mut Vec<_>| {
                _ = runs
                    .iter()
                    .position(|other| *other == run)
                    .map(|at| runs.swap_remove(at));
            };
            deleting.iter().for_each(|deleting| deleting.send_modify(remove));
        });
    }

    /// Whether the folder of this run is still being deleted.
    pub fn is_deleting(&self, run: Incarnation) -> bool {
        self.deleting.borrow().contains(&run)
    }

    /// Waits until the folder of this run is no longer being deleted.
    pub async fn deleted(&self, run: Incarnation) {
        _ = self.deleting.subscribe().wait_for(|runs| !runs.contains(&run)).await;
    }
}

/// Deletes the folders that an earlier process of this node has left. Call it before the first run starts. It blocks on
/// the disk.
#[expect(clippy::disallowed_methods, reason = "on the disk threads")]
pub fn discard_leftovers(work: &FilePath) {
    for entry in fs::read_dir(work.join(OF_RUNS)).into_iter().flatten().flatten() {
        let folder = entry.path();
        DiskThreads::Bulk.detach(move || delete(&folder));
    }
}

/// Deletes a folder, unless its run has left a mount in it. If that fails, the next start of the node deletes the
/// rest.
#[expect(clippy::disallowed_methods, reason = "on the disk threads")]
fn delete(folder: &FilePath) {
    if let Err(error) = ensure_no_mount_in(folder).and_then(|()| fs::remove_dir_all(folder))
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(folder = %folder.display(), %error, "the folder of a run cannot be deleted");
    }
}
