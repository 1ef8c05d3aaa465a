//! What must hold of children that only one node may run.

use pando_protocol::ids::{NodeName, Path};
use pando_supervision::check::colocated_by;
use pando_supervision::cluster::{Cluster, Process};

use super::{Broken, processes};

pub(super) fn a_child_that_stays_does_not_move(before: &Cluster, after: &Cluster) -> Result<(), Broken> {
    for (path, member, process) in processes(before) {
        let has_data = process.home_folder().is_some_and(|folder| folder.marked_by.is_some()) && !member.removed;
        let is_rehomed = || {
            after
                .events
                .values()
                .rev()
                .take_while(|event| event.number >= before.head.next_event)
                .any(|event| event.kind == pando_supervision::EventKind::ChildRehomed)
        };
        if let Some(now) = after.process(path).filter(|now| has_data && now.spec.place.stay) {
            let node = after
                .run(path)
                .filter(|run| run.stopping.is_none())
                .map(|run| &run.node)
                .or(now.only_node());
            if node != process.only_node() && !is_rehomed() {
                return Err(format!(
                    "{path} has its data at {:?}, and goes to {node:?}",
                    process.home
                ));
            }
        }
    }
    Ok(())
}

/// Whether no other node may run the child, or one that is colocated with it.
pub(crate) fn is_pinned(cluster: &Cluster, path: &Path, node: &NodeName) -> bool {
    let is_tied = |process: &Process| {
        let labels = &process.spec.place.require;
        let mut others = cluster.nodes.iter().filter(|(name, _)| *name != node);
        process.only_node() == Some(node)
            || (!labels.is_empty() && !others.any(|(_, other)| labels.is_subset(&other.labels)))
    };
    let together = cluster.walk(&colocated_by(cluster, path).unwrap_or_else(|| path.clone()));
    together.iter().filter_map(|path| cluster.process(path)).any(is_tied)
}
