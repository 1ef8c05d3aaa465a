//! What the rules remember while they apply one spec.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pando_protocol::ids::Path;
use pando_protocol::spec::ProcessSpec;

/// The last comparison of two process specs. The workers of a pool share a spec of up to 64 KiB, which is compared only once.
#[derive(Default)]
pub(crate) struct Compared {
    pub specs: Option<[Arc<ProcessSpec>; 2]>,
    pub keys: Vec<String>,
}

/// The exceptions for single members while a new spec is applied.
#[derive(Default)]
pub(crate) struct SpecChange {
    /// The added members that must wait until the removed ones have ended.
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
