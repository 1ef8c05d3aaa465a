//! Lists the waiting children by the node that they have lost, so that a returning node visits only its own.

use std::collections::BTreeSet;

use imbl::{OrdMap, OrdSet};
use pando_protocol::ids::{NodeName, Path};

use super::lost_node;
use crate::state::cluster::{Cluster, ProcessPhase};

/// A waiting child is listed under the node whose loss ended its last run, and under the node of its copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LostChildren {
    by_node: OrdMap<NodeName, OrdSet<Path>>,
    by_child: OrdMap<Path, BTreeSet<NodeName>>,
}

impl LostChildren {
    /// The number of listed children.
    pub fn children(&self) -> usize {
        self.by_child.len()
    }

    /// The number of nodes with listed children.
    pub fn nodes(&self) -> usize {
        self.by_node.len()
    }

    pub(super) fn update<'a>(&mut self, cluster: &Cluster, changed: impl Iterator<Item = &'a Path>) {
        if self.by_child.is_empty() && cluster.placement.waiting().is_empty() {
            return;
        }
        for path in changed {
            let nodes = nodes_of(cluster, path);
            if self.by_child.get(path) == nodes.as_ref() {
                continue;
            }
            self.remove(path);
            let Some(nodes) = nodes else { continue };
            for node in &nodes {
                self.by_node.entry(node.clone()).or_default().insert(path.clone());
            }
            self.by_child.insert(path.clone(), nodes);
        }
    }

    fn remove(&mut self, path: &Path) {
        for node in self.by_child.remove(path).into_iter().flatten() {
            let Some(children) = self.by_node.get_mut(&node) else {
                continue;
            };
            children.remove(path);
            if children.is_empty() {
                self.by_node.remove(&node);
            }
        }
    }
}

impl Cluster {
    /// The waiting children that were lost with this node, or that may still have a copy there.
    pub fn waiting_after_loss_of(&self, node: &NodeName) -> impl Iterator<Item = &Path> {
        self.index.lost.by_node.get(node).into_iter().flatten()
    }
}

fn nodes_of(cluster: &Cluster, path: &Path) -> Option<BTreeSet<NodeName>> {
    let ProcessPhase::Pending(pending) = &cluster.process(path)?.phase else {
        return None;
    };
    let of_copy = pending.cut_off.as_ref().map(|copy| &copy.node);
    let nodes: BTreeSet<NodeName> = lost_node(cluster, path).into_iter().chain(of_copy).cloned().collect();
    (!nodes.is_empty()).then_some(nodes)
}
