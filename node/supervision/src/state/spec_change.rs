//! Holds the temporary data that the rules need while they apply one spec.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pando_protocol::ids::Path;
use pando_protocol::spec::ProcessSpec;

/// Caches the last pair of process specs that was compared, and the keys in which they differ. All workers of a pool
/// share one spec of up to 64 KiB, so one comparison serves them all.
#[derive(Default)]
pub(crate) struct Compared {
    pub specs: Option<[Arc<ProcessSpec>; 2]>,
    pub keys: Vec<String>,
}

/// Temporary state that is used while a new spec is being applied. It lists the added members whose start is postponed,
/// and the processes that keep their old spec until a rolling update reaches them.
#[derive(Default)]
pub(crate) struct SpecChange {
    /// The members that the new spec adds, and that may start only after the tree's removed members have ended.
    postponed: BTreeSet<Path>,
    /// The processes that keep this old spec until a rolling update replaces them.
    kept_back: BTreeMap<Path, Arc<ProcessSpec>>,
    compared: Compared,
}

impl SpecChange {
    pub fn begin(&mut self, postponed: BTreeSet<Path>, kept_back: BTreeMap<Path, Arc<ProcessSpec>>) {
        self.postponed = postponed;
        self.kept_back = kept_back;
    }

    /// Ends the spec change. From now on, the rolling update may give processes their new spec.
    pub fn end(&mut self) {
        self.kept_back.clear();
    }

    pub fn is_postponed(&self, path: &Path) -> bool {
        self.postponed.contains(path)
    }

    /// The old spec that a process keeps for now.
    pub fn kept_back(&self, path: &Path) -> Option<&Arc<ProcessSpec>> {
        self.kept_back.get(path)
    }

    pub fn compared(&mut self) -> &mut Compared {
        &mut self.compared
    }
}
