//! Where the own folder of a run is, and when it is deleted.
//!
//! A child of a spec keeps its folder. Spawned children and tasks have ever new names, so their folders would fill the
//! disk. Each of their runs gets a new folder, which is deleted when the run ends.

use std::path::{Path as FilePath, PathBuf};
use std::{fs, io};

use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::spec::ProcessSpec;

use crate::threads::Pool;

/// The folder below `work/` for the folders of single runs. No tree can have this name.
const OF_RUNS: &str = ".runs";

/// The own folder of a run, relative to `work/`.
pub fn name(child: &Path, run: Incarnation, spec: &ProcessSpec) -> String {
    if spec.on_demand.is_some() { format!("{OF_RUNS}/{}", run.0) } else { child.as_str()[1..].into() }
}

/// Deletes the folder of a run that is over, unless the child keeps it.
pub fn discard(work: &FilePath, run: Incarnation, spec: &ProcessSpec) {
    if spec.on_demand.is_some() {
        delete(work.join(OF_RUNS).join(run.0.to_string()));
    }
}

/// Deletes the folders that an earlier process of this node has left. Call it before the first run starts.
pub fn discard_leftovers(work: &FilePath) {
    fs::read_dir(work.join(OF_RUNS)).into_iter().flatten().flatten().for_each(|entry| delete(entry.path()));
}

/// Nobody waits for this, because a folder may be large. The next start of the node deletes what is left.
fn delete(folder: PathBuf) {
    Pool::Work.handle().spawn_blocking(move || match fs::remove_dir_all(&folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(folder = %folder.display(), %error, "the folder of a run cannot be deleted");
        }
        _ => {}
    });
}
