//! Finds what the newest spec of a tree says about a member.

use std::sync::Arc;

use pando_protocol::ids::Path;
use pando_protocol::spec::{ChildSpec, Pool, ProcessSpec, Work};

use crate::state::cluster::Cluster;

impl Cluster {
    /// The entry of a child in the spec that was applied last. The workers of a pool have none.
    pub(crate) fn child_spec(&self, path: &Path) -> Option<&ChildSpec> {
        let siblings = match self.child_spec(&path.parent()?).map(|parent| &parent.work) {
            Some(Work::Supervisor(parent)) => &parent.children,
            None if path.depth() == 2 => &self.trees.get(&path.tree())?.root.children,
            Some(Work::Process(_) | Work::Pool(_)) | None => return None,
        };
        // Look first at the index that the child has in its running supervisor. The spec usually lists it at the same
        // index, which avoids a linear search.
        let position = self
            .supervisor(&path.parent()?)
            .and_then(|parent| parent.children.position(path.name()));
        position
            .and_then(|at| siblings.get(at))
            .into_iter()
            .chain(siblings)
            .find(|child| child.id.as_str() == path.name())
    }

    /// The process spec that the last applied tree spec gives to a process, a pool or a worker.
    pub fn wanted_spec(&self, path: &Path) -> Option<&Arc<ProcessSpec>> {
        match &self.child_spec(path).or_else(|| self.child_spec(&path.parent()?))?.work {
            Work::Process(process) | Work::Pool(Pool { process, .. }) => Some(process),
            Work::Supervisor(_) => None,
        }
    }
}
