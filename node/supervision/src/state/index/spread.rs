//! Counts the siblings with the same spread key on each node. A child counts on the node that is reserved for its next
//! run, if there is one. Otherwise children that move together would not see each other.

use std::collections::BTreeMap;

use imbl::OrdMap;
use pando_protocol::ids::{NodeName, Path};

use crate::state::cluster::{Body, Cluster, Member, Node, ProcessPhase};

/// A supervisor and a spread key.
type Siblings = (Path, String);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Spread {
    children: OrdMap<Path, (Siblings, NodeName)>,
    counts: OrdMap<Siblings, OrdMap<NodeName, u32>>,
}

impl Spread {
    pub(super) fn update(&mut self, path: &Path, member: &Member) {
        if let Some((siblings, node)) = self.children.get(path).cloned() {
            self.children.remove(path);
            let counts = self.counts.entry(siblings.clone()).or_default();
            let left = counts.remove(&node).filter(|count| *count > 1);
            counts.extend(left.map(|count| (node, count - 1)));
            if counts.is_empty() {
                self.counts.remove(&siblings);
            }
        }
        let Body::Process(process) = &member.body else { return };
        let runs_on = if let ProcessPhase::Assigned(run) = &process.phase { Some(&run.node) } else { None };
        if let Some(key) = &process.spec.place.spread
            && let Some(node) = process.place.as_ref().map(|place| &place.node).or(runs_on)
            && let Some(parent) = path.parent()
        {
            *self.counts.entry((parent.clone(), key.clone())).or_default().entry(node.clone()).or_default() += 1;
            self.children.insert(path.clone(), ((parent, key.clone()), node.clone()));
        }
    }
}

impl Cluster {
    /// Must follow each change of the spec, the node or the reservation of a process: the next placement reads the counts.
    pub(crate) fn update_spread(&mut self, path: &Path) {
        if let Some(member) = self.members.get(path) {
            self.index.spread.update(path, member);
        }
    }

    /// For each of `nodes`, the siblings of a child on all nodes with the same value of the label `key`.
    pub(crate) fn siblings_near(&self, path: &Path, key: &str, nodes: &[(&NodeName, &Node)]) -> Vec<u32> {
        let Spread { children, counts } = &self.index.spread;
        let own = children.get(path).map(|(_, node)| node);
        let mut by_value: BTreeMap<&str, u32> = BTreeMap::new();
        for (name, count) in
            path.parent().and_then(|parent| counts.get(&(parent, key.to_owned()))).into_iter().flatten()
        {
            let Some(node) = self.nodes.get(name) else { continue };
            *by_value.entry(label_value(node, key)).or_default() += count - u32::from(own == Some(name));
        }
        nodes.iter().map(|(_, node)| by_value.get(label_value(node, key)).copied().unwrap_or(0)).collect()
    }
}

/// All nodes without the label share the empty value.
fn label_value<'a>(node: &'a Node, key: &str) -> &'a str {
    node.labels.iter().find(|label| label.key == key).map_or("", |label| &label.value)
}
