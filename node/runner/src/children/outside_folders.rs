//! Lists the absolute working folders and the writable mounts of children, so that the node can watch their disks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::spec::ProcessSpec;
use tokio::time::Instant;

/// The folders of a child stay listed for this long after its run. If a full disk makes it crash again and again, the
/// problem thus lasts through the pauses.
const LISTED_FOR: Duration = Duration::from_secs(150);

/// The folders that each child has outside its own one. Clones share the list.
#[derive(Debug, Clone, Default)]
pub struct OutsideFolders(Arc<Mutex<BTreeMap<Path, UsedFolders>>>);

#[derive(Debug)]
struct UsedFolders {
    folders: Vec<String>,
    last_running: Instant,
}

impl OutsideFolders {
    /// The folders of the children that are `running` or have run lately, each with one of its children.
    pub fn in_use(&self, running: &BTreeSet<Path>) -> BTreeMap<String, Path> {
        let mut children = self.children();
        children.retain(|path, used| running.contains(path) || used.last_running.elapsed() < LISTED_FOR);
        let mut all = BTreeMap::new();
        for (path, used) in children.iter_mut() {
            if running.contains(path) {
                used.last_running = Instant::now();
            }
            all.extend(used.folders.iter().map(|folder| (folder.clone(), path.clone())));
        }
        all
    }

    pub(super) fn note_start(&self, path: &Path, spec: &ProcessSpec) {
        let folders = folders_of(spec);
        if folders.is_empty() {
            self.children().remove(path);
        } else {
            let last_running = Instant::now();
            self.children()
                .insert(path.clone(), UsedFolders { folders, last_running });
        }
    }

    fn children(&self) -> MutexGuard<'_, BTreeMap<Path, UsedFolders>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The `cwd` of a container lies in its image or in one of its mounts.
fn folders_of(spec: &ProcessSpec) -> Vec<String> {
    let Some(image) = &spec.image else {
        return spec.cwd.iter().filter(|cwd| cwd.starts_with('/')).cloned().collect();
    };
    let writable = image.mounts.iter().filter(|mount| !mount.read_only && !mount.is_own);
    writable.map(|mount| mount.from.clone()).collect()
}
