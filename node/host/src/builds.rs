//! Tracks which build of Pando each node runs. A runner reports its build to every voter when it connects.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use pando_protocol::ids::NodeName;
use pando_protocol::session::Build;

/// The builds with which nodes last connected to this voter. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Builds(Arc<Mutex<BTreeMap<NodeName, Build>>>);

impl Builds {
    /// Remembers the build of a node.
    pub fn note(&self, node: &NodeName, build: Build) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(node.clone(), build);
    }

    /// The build of a node, if it has connected since this voter started.
    pub fn of(&self, node: &NodeName) -> Option<Build> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(node).cloned()
    }

    /// Whether a node has reported a build that does not know this version of the rules.
    pub fn is_older(&self, node: &NodeName, version: u32) -> bool {
        let builds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        builds.get(node).is_some_and(|build| build.rules < version)
    }
}

/// The path from which this program was started, even if an upgrade has replaced the file since.
pub fn own_path() -> io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    Ok(path
        .to_str()
        .and_then(|path| path.strip_suffix(" (deleted)"))
        .map(PathBuf::from)
        .unwrap_or(path))
}

/// Describes the build of this program, which knows the rules up to version `rules`. The field `enforces` stays empty,
/// because only a running node knows which limits it can enforce.
pub fn own(rules: u32) -> Build {
    Build {
        name: name(),
        rules,
        enforces: None,
    }
}

/// The name of this program's build. This reads the first page of the running program.
pub fn name() -> String {
    let id = executable_id().map(|id| format!("+{id:08x}")).unwrap_or_default();
    format!("{}{id}", env!("CARGO_PKG_VERSION"))
}

/// The beginning of the build id that the linker wrote into the first page of the executable.
#[expect(
    clippy::disallowed_methods,
    reason = "at the start of a node, and on the thread that encodes a backup"
)]
fn executable_id() -> Option<u32> {
    const NT_GNU_BUILD_ID: u32 = 3;
    let note = [&NT_GNU_BUILD_ID.to_ne_bytes()[..], b"GNU\0"].concat();
    let mut page = [0; 4096];
    std::fs::File::open("/proc/self/exe").ok()?.read_exact(&mut page).ok()?;
    let at = page.windows(note.len()).position(|bytes| bytes == note)?;
    page[at + note.len()..].first_chunk().copied().map(u32::from_be_bytes)
}
