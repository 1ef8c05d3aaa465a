//! Indexes the dependencies between members, and the pools that run on every node.

use imbl::{OrdMap, OrdSet};
use pando_protocol::ids::Path;
use pando_protocol::spec::TreeSpec;

use crate::state::cluster::Cluster;
use crate::state::subtree::{entries_within, upwards};

/// An index of the members that depend on each member, and of the pools that run on every node. It is derived from the
/// specs of all trees.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Links {
    /// For each dependency, the members whose `after` names it.
    pub(crate) dependents: OrdMap<Path, OrdSet<Path>>,
    /// The templates with a child on every node.
    pub on_every_node: OrdSet<Path>,
}

impl Links {
    /// Replaces the entries of a tree's old spec with those of its new spec.
    pub fn replace(&mut self, old: Option<&TreeSpec>, new: Option<&TreeSpec>) {
        for (holder, needed) in old.into_iter().flat_map(links) {
            let holders = self.dependents.entry(needed.clone()).or_default();
            holders.remove(holder);
            if holders.is_empty() {
                self.dependents.remove(needed);
            }
        }
        for (holder, needed) in new.into_iter().flat_map(links) {
            self.dependents
                .entry(needed.clone())
                .or_default()
                .insert(holder.clone());
        }
        if !self.on_every_node.is_empty() {
            old.into_iter()
                .flat_map(on_every_node)
                .for_each(|path| _ = self.on_every_node.remove(&path));
        }
        self.on_every_node.extend(new.into_iter().flat_map(on_every_node));
    }
}

fn links(spec: &TreeSpec) -> impl Iterator<Item = (&Path, &Path)> {
    spec.policies
        .after
        .iter()
        .flat_map(|(holder, all)| all.iter().map(move |needed| (holder, needed)))
}

fn on_every_node(spec: &TreeSpec) -> impl Iterator<Item = Path> {
    let children = spec.children().into_iter();
    children
        .filter(|(_, child)| child.template().is_some_and(|pool| pool.process.on_every_node))
        .map(|(path, _)| path)
}

impl Cluster {
    /// The members that depend on `member`, and are not below it. Their `after` setting names `member`, a member below
    /// it, or a supervisor above it.
    pub(crate) fn dependents_of<'c>(&'c self, member: &'c Path) -> impl Iterator<Item = &'c Path> {
        let all = &self.index.links.dependents;
        let above = (!all.is_empty()).then(|| upwards(member).skip(1)).into_iter().flatten();
        let holders = entries_within(all, member)
            .map(|(_, holders)| holders)
            .chain(above.filter_map(|at| all.get(&at)));
        holders.flatten().filter(|holder| !holder.is_within(member))
    }
}
