//! A task is a tree with one temporary child. The tree is deleted if its client stops renewing it.

use pando_protocol::ids::{Path, TreeName};
use pando_protocol::mail::Leftover;
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::TreeSpec;

use crate::command::EventKind;
use crate::state::agenda::FollowUp;
use crate::state::cluster::Cluster;
use crate::state::steps::CHILD;
use crate::state::transition::Transition;

impl Transition<'_> {
    /// Renews a task: its deadline moves to `abandon_after` from now.
    pub fn renew_task(&mut self, tree: &TreeName) -> Result<(), Rejection> {
        let root = Path::root(tree);
        let spec = self
            .cluster
            .trees
            .get(tree)
            .ok_or_else(|| Rejection::NoSuchTree(tree.clone()))?;
        let Some(time) = spec.abandon_after() else {
            return Err(Rejection::WrongState {
                path: root,
                why: "is not a task, so it needs no renewal".into(),
            });
        };
        if !self.cluster.tasks.of.contains_key(&root) {
            return Err(Rejection::BeingDeleted(tree.clone()));
        }
        let deadline = self.now() + time;
        self.cluster.records().tasks.set(root, deadline);
        Ok(())
    }

    /// Deletes a task whose client has not renewed it in time.
    pub fn abandon_task(&mut self, root: &Path) {
        self.count_work(CHILD);
        self.agenda.add(FollowUp::OfferFreeSlots);
        let text = format!("task {} is being deleted, because its client is gone", root.tree());
        self.event(EventKind::RemovalRequested, Some(root), None, text);
        // This fails only if the tree is gone already.
        _ = self.delete(&root.tree(), Leftover::DeadLetter);
    }
}

/// Refuses a spec that changes a task or turns an existing tree into one. A changed task would run again, and a tree
/// that became a task would be deleted.
pub(super) fn refuse_to_change_task(cluster: &Cluster, spec: &TreeSpec) -> Result<(), Rejection> {
    match cluster.trees.get(&spec.name) {
        Some(current) if current.abandon_after().or(spec.abandon_after()).is_some() && **current != *spec => {
            let why = "exists already, and a task can neither replace a tree nor be replaced: choose another name";
            Err(Rejection::WrongState {
                path: Path::root(&spec.name),
                why: why.into(),
            })
        }
        Some(_) | None => Ok(()),
    }
}
