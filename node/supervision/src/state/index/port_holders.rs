//! Lists the children that have each fixed port of each node.
//! A child has its ports on the node of its run, and on the node that is reserved for its next run.

use std::collections::BTreeSet;

use imbl::{OrdMap, OrdSet};
use pando_protocol::ids::{NodeName, Path};

use crate::state::cluster::Member;
use crate::state::ports::fixed_ports;

type NodePort = (u16, NodeName);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PortHolders {
    by_port: OrdMap<NodePort, OrdSet<Path>>,
    by_child: OrdMap<Path, BTreeSet<NodePort>>,
}

impl PortHolders {
    pub fn is_empty(&self) -> bool {
        self.by_child.is_empty()
    }

    /// The children that have this port on this node.
    pub fn of(&self, port: u16, node: &NodeName) -> impl Iterator<Item = &Path> + use<'_> {
        self.by_port.get(&(port, node.clone())).into_iter().flatten()
    }

    pub(super) fn update(&mut self, path: &Path, member: &Member) {
        let held = held_by(path, member);
        if self.by_child.get(path).map_or(held.is_empty(), |known| *known == held) {
            return;
        }
        for port in self.by_child.remove(path).into_iter().flatten() {
            let holders = self.by_port.entry(port.clone()).or_default();
            holders.remove(path);
            if holders.is_empty() {
                self.by_port.remove(&port);
            }
        }
        for port in &held {
            self.by_port.entry(port.clone()).or_default().insert(path.clone());
        }
        if !held.is_empty() {
            self.by_child.insert(path.clone(), held);
        }
    }
}

fn held_by(path: &Path, member: &Member) -> BTreeSet<NodePort> {
    let Some(process) = member.process().filter(|process| process.spec.has_ports()) else {
        return BTreeSet::new();
    };
    let reserved = process.reservation.as_ref().map(|place| &place.node);
    let nodes = member.run().map(|run| &run.node).into_iter().chain(reserved);
    nodes
        .flat_map(|node| fixed_ports(path, &process.spec).map(|port| (port, node.clone())))
        .collect()
}
