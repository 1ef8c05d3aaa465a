//! Checks the invariants of children that only one node may run.

use pando_protocol::ids::{NodeName, Path};
use pando_supervision::EventKind;
use pando_supervision::check::colocated_by;
use pando_supervision::cluster::{Cluster, Process};
use pando_supervision::state::left_folders::FolderFate;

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
                .any(|event| event.kind == EventKind::ChildRehomed)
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

pub(super) fn a_child_that_stays_returns_to_its_folder(before: &Cluster, after: &Cluster) -> Result<(), Broken> {
    let has_event = |path: &Path, kind| {
        let events = after.events.values().rev();
        events
            .take_while(|event| event.number >= before.head.next_event)
            .any(|event| event.kind == kind && event.path.as_ref() == Some(path))
    };
    let records = after.left_folders.all();
    for (path, _, process) in processes(before).filter(|_| before.head.rules >= 9) {
        let has_data = process.spec.place.stay && process.home_folder().is_some_and(|one| one.marked_by.is_some());
        if has_data && after.process(path).is_none() && records.get(path).map(|left| &left.node) != process.only_node()
        {
            return Err(format!("{path} is gone, and its folder is forgotten"));
        }
    }
    for (path, left) in before.left_folders.all() {
        let now = after.process(path);
        let is_back = now.and_then(Process::only_node) == Some(&left.node);
        if is_back || has_event(path, EventKind::ChildRehomed) {
            continue;
        }
        if !records.contains_key(path) && !has_event(path, EventKind::ChildStartedAfresh) {
            return Err(format!("{path} has lost {left:?} without an event"));
        }
        let may_return = after
            .wanted_spec(path)
            .zip(after.nodes.get(&left.node))
            .is_some_and(|(spec, node)| {
                spec.place.stay && spec.place.node.is_none() && spec.place.require.is_subset(&node.labels)
            });
        let is_new = now.is_some() && before.process(path).is_none() && !has_restored(before, after);
        if is_new && may_return && left.fate == FolderFate::Kept && colocated_by(after, path).is_none() {
            return Err(format!("{path} does not return to {left:?}"));
        }
    }
    Ok(())
}

fn has_restored(before: &Cluster, after: &Cluster) -> bool {
    before.restore.is_some() && after.restore.is_none()
}

/// Whether no other node may run the child, or one that is colocated with it.
pub(crate) fn is_pinned(cluster: &Cluster, path: &Path, node: &NodeName) -> bool {
    let is_tied = |process: &Process| {
        let labels = &process.spec.place.require;
        let mut others = cluster.nodes.iter().filter(|(name, _)| *name != node);
        process.only_node() == Some(node)
            || process
                .spec
                .exec
                .as_ref()
                .is_some_and(|exec| exec.node.as_ref() == Some(node))
            || (!labels.is_empty() && !others.any(|(_, other)| labels.is_subset(&other.labels)))
    };
    let together = cluster.walk(&colocated_by(cluster, path).unwrap_or_else(|| path.clone()));
    together.iter().filter_map(|path| cluster.process(path)).any(is_tied)
}
