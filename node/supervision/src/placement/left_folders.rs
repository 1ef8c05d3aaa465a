//! Gives a child with `place.stay` its old folder back if a spec adds it again at the same path. See `docs/data.md`.
//!
//! The record of the folder belongs to the path, and lasts until a staying child has run there again. So a spec that
//! lacks `place.stay` or could never start does not cost it.

use std::collections::BTreeMap;

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::message::Difference;

use crate::state::cluster::{Cluster, HomeFolder, Process, Tie};
use crate::state::event_facts::EventFacts;
use crate::state::groups::colocated_by;
use crate::state::left_folders::{FolderFate, LeftFolder};
use crate::state::subtree::entries_within;
use crate::state::transition::Transition;
use crate::versions::REMEMBER_FOLDERS;

impl Transition<'_> {
    /// Call this before a member is dropped from the state, or is untied because it has lost `place.stay`.
    pub fn leave_folder(&mut self, path: &Path) {
        if !self.cluster.follows(REMEMBER_FOLDERS) {
            return;
        }
        let Some((node, folder)) = self.cluster.process(path).and_then(Process::folder_on_node) else {
            return;
        };
        let is_marked = folder.marked_by.is_some() || folder.has_returned;
        if !is_marked && self.cluster.usable_folder(path).is_some_and(|left| left.node != *node) {
            return;
        }
        let earlier = self.cluster.left_folders.all().get(path);
        let is_removed = !self.cluster.nodes.contains_key(node)
            && earlier.is_some_and(|left| left.node == *node && left.fate == FolderFate::NodeRemoved);
        let left = LeftFolder {
            node: node.clone(),
            marker: folder.marker,
            is_marked,
            since: self.wall(),
            fate: if is_removed {
                FolderFate::NodeRemoved
            } else {
                FolderFate::Kept
            },
        };
        self.cluster.records().left_folders.insert(path.clone(), left);
    }

    /// Ties the staying children at and below `top` that have no folder to those that were left at their paths.
    pub fn return_to_folders(&mut self, top: &Path) {
        self.tie_to_left_folders(top, &BTreeMap::new());
    }

    /// Does the same after a new spec has taken effect. `newly_tied` has the children that got `place.stay` from it,
    /// with their last nodes. An earlier folder wins over such a node.
    pub fn return_after_apply(&mut self, root: &Path, newly_tied: &BTreeMap<Path, NodeName>) {
        let mut returning = newly_tied.clone();
        returning.retain(|path, _| {
            let is_tied = self.cluster.process(path).and_then(Process::home_folder).is_some();
            is_tied && self.cluster.usable_folder(path).is_some()
        });
        for path in returning.keys() {
            self.untie(path);
        }
        self.tie_to_left_folders(root, &returning);
        for (path, last) in returning {
            if self.process(&path).home.is_none() {
                let node = colocated_home(&self.cluster, &path).unwrap_or(last);
                self.set_home(&path, node, false);
            }
        }
    }

    /// A child that has a run is tied only if it is among the `returning` ones, which restart for their new spec.
    fn tie_to_left_folders(&mut self, top: &Path, returning: &BTreeMap<Path, NodeName>) {
        let mut allowed = BTreeMap::new();
        let records = self.cluster.left_folders.all().clone();
        for (path, left) in entries_within(&records, top) {
            let is_free = returning.contains_key(path) || needs_folder(&self.cluster, path);
            if !is_free || !self.cluster.may_have(left) {
                continue;
            }
            let together = colocated_by(&self.cluster, path).unwrap_or_else(|| path.clone());
            let is_allowed = allowed.entry((together, &left.node));
            if *is_allowed.or_insert_with_key(|(together, node)| all_may_run_on(&self.cluster, together, node)) {
                let folder = HomeFolder {
                    marker: left.marker,
                    marked_by: None,
                    is_tentative: false,
                    mismatch: None,
                    has_returned: left.is_marked,
                };
                self.tie(path, left.node.clone(), Tie::Folder(folder));
            }
        }
    }

    /// Ends the record of an earlier folder, because the child may have written into its present one.
    pub(super) fn forget_left_folder(&mut self, path: &Path) {
        let Some(left) = self.cluster.left_folders.all().get(path).cloned() else {
            return;
        };
        let Some((node, folder)) = self.cluster.process(path).and_then(Process::folder_on_node) else {
            return;
        };
        if *node != left.node || (left.fate == FolderFate::Pruned && folder.marker != left.marker) {
            let node = node.clone();
            let facts = EventFacts::StartedAfresh {
                earlier: left.node,
                fate: left.fate,
            };
            self.report(path, Some(&node), facts);
        }
        self.cluster.records().left_folders.remove(path);
    }

    /// Records that a node has deleted the folders at and below these paths.
    pub fn folders_pruned(&mut self, node: &NodeName, paths: &[Path]) -> Vec<Difference> {
        let records = self.cluster.left_folders.all().clone();
        let pruned = paths.iter().flat_map(|top| entries_within(&records, top));
        self.set_fates(pruned, node, FolderFate::Pruned);
        Vec::new()
    }

    /// Call this when an operator removes a node. A node that is merely unknown, as after a restore, may still join.
    pub fn give_up_folders_on(&mut self, node: &NodeName) {
        // A child that stays there goes on waiting. Its record tells of the removal if the child is deleted later.
        let members = self.cluster.members.iter();
        let tied = members.filter(|(_, member)| member.process().and_then(Process::only_node) == Some(node));
        for path in Vec::from_iter(tied.map(|(path, _)| path.clone())) {
            self.leave_folder(&path);
        }
        let records = self.cluster.left_folders.all().clone();
        self.set_fates(records.iter(), node, FolderFate::NodeRemoved);
    }

    fn set_fates<'r>(
        &mut self,
        records: impl Iterator<Item = (&'r Path, &'r LeftFolder)>,
        node: &NodeName,
        fate: FolderFate,
    ) {
        for (path, left) in records.filter(|(_, left)| left.node == *node && left.fate != FolderFate::Pruned) {
            let left = LeftFolder { fate, ..left.clone() };
            self.cluster.records().left_folders.insert(path.clone(), left);
        }
    }
}

impl Cluster {
    /// The folder that was left at this path, if it may still be in the cluster.
    pub(super) fn usable_folder(&self, path: &Path) -> Option<&LeftFolder> {
        self.left_folders.all().get(path).filter(|left| self.may_have(left))
    }

    /// Whether a folder that a child has left may still be in the cluster.
    pub(crate) fn may_have(&self, left: &LeftFolder) -> bool {
        match left.fate {
            FolderFate::Kept => true,
            FolderFate::NodeRemoved => self.nodes.contains_key(&left.node),
            FolderFate::Pruned => false,
        }
    }
}

/// The node on which a child stays that is colocated with this one.
fn colocated_home(cluster: &Cluster, path: &Path) -> Option<NodeName> {
    let together = colocated_by(cluster, path)?;
    entries_within(&cluster.members, &together)
        .filter(|(_, member)| !member.removed)
        .find_map(|(_, member)| Some(member.process()?.folder_on_node()?.0.clone()))
}

fn needs_folder(cluster: &Cluster, path: &Path) -> bool {
    cluster
        .process(path)
        .is_some_and(|process| process.home_folder().is_none())
        && cluster.run(path).is_none()
        && cluster.should_stay(path)
}

/// Whether the folders and the newest specs of all processes at and below `top` allow this node.
fn all_may_run_on(cluster: &Cluster, top: &Path, node: &NodeName) -> bool {
    entries_within(&cluster.members, top).all(|(path, member)| {
        let Some(process) = member.process().filter(|_| !member.removed) else {
            return true;
        };
        let place = &cluster.wanted_spec(path).unwrap_or(&process.spec).place;
        process.folder_on_node().is_none_or(|(own, _)| own == node) && cluster.place_allows(place, node)
    })
}
