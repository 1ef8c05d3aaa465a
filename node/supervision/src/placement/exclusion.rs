//! Finds the nodes that a child must not use because of another child, even if they have free slots.

use pando_protocol::ids::{NodeName, Path};

use crate::state::cluster::{Node, Process};
use crate::state::subtree::within;

/// Why the child at `path` must not run on a node. A task of `pando exec` needs the node of its child, and a worker
/// with `same_port` needs a node without another worker of its pool.
pub(crate) fn exclusion(path: &Path, process: &Process, name: &NodeName, node: &Node) -> Option<String> {
    if let Some(exec) = process
        .spec
        .exec
        .as_ref()
        .filter(|exec| exec.node.as_ref() != Some(name))
    {
        return Some(format!("is not the node of {}", exec.child));
    }
    if !process.spec.same_port {
        return None;
    }
    let pool = path.parent()?;
    let present = node
        .sessions
        .values()
        .flat_map(|session| [&session.assigned, &session.reserved]);
    let other = present
        .flat_map(|paths| within(paths, &pool))
        .find(|other| *other != path)?;
    Some(format!("has {other} on the same port"))
}
