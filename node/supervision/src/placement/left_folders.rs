//! A child with `place.stay` that returns to its path returns to its folder. See `docs/data.md`.
//!
//! The record of the folder lasts until the new child has run. So a spec that could never start does not cost it.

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
    /// Call this before a member is dropped from the state.
    pub fn leave_folder(&mut self, path: &Path) {
        if !self.cluster.follows(REMEMBER_FOLDERS) {
            return;
        }
        let Some((node, folder)) = self.cluster.process(path).and_then(Process::folder_on_node) else {
            return;
        };
        let is_known = self.cluster.nodes.contains_key(node);
        let left = LeftFolder {
            node: node.clone(),
            marker: folder.marker,
            is_marked: folder.marked_by.is_some() || folder.has_returned,
            since: self.wall(),
            fate: if is_known {
                FolderFate::Kept
            } else {
                FolderFate::NodeRemoved
            },
        };
        self.cluster.records().left_folders.insert(path.clone(), left);
    }

    /// Ties the staying children at and below `top` that have no folder to those that were left at their paths.
    pub fn return_to_folders(&mut self, top: &Path) {
        let mut allowed = BTreeMap::new();
        let records = self.cluster.left_folders.all().clone();
        for (path, left) in entries_within(&records, top) {
            if !self.cluster.may_have(left) || !needs_folder(&self.cluster, path) {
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
    /// Whether a folder that a child has left may still be in the cluster.
    pub(crate) fn may_have(&self, left: &LeftFolder) -> bool {
        match left.fate {
            FolderFate::Kept => true,
            FolderFate::NodeRemoved => self.nodes.contains_key(&left.node),
            FolderFate::Pruned => false,
        }
    }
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
