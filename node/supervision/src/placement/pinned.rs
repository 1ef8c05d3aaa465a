//! A child is *pinned* if only one node may run it. A drain of that node must not keep it down.

use std::collections::BTreeMap;

use pando_protocol::ids::{NodeName, Path};

use crate::placement::choice::can_return;
use crate::placement::homes::last_node;
use crate::state::agenda::FollowUp;
use crate::state::cluster::{Cluster, Process};
use crate::state::groups::{colocated_by, processes_to_start};
use crate::state::queries::{is_drained, is_temporary, is_to_run};
use crate::state::subtree::{entries_within, within};
use crate::state::transition::Transition;
use crate::versions::{EXEC_ON_DRAINED_NODE, PINNED_CHILDREN_STAY, REMEMBER_FOLDERS};

/// Finds pinned children. It remembers the answer for each colocated supervisor and node.
#[derive(Default)]
pub(crate) struct Pins(BTreeMap<(Path, NodeName), bool>);

impl Pins {
    /// Whether only this node may run the child, or one that is colocated with it.
    pub fn is_pinned(&mut self, cluster: &Cluster, path: &Path, node: &NodeName) -> bool {
        let is_tied = |path: &Path| {
            cluster
                .process(path)
                .is_some_and(|process| is_only_node(cluster, process, node))
        };
        let Some(by) = colocated_by(cluster, path) else {
            return is_tied(path);
        };
        let ties_all = |path: &Path| is_tied(path) && is_to_run(cluster, path) && !is_temporary(cluster, path);
        *self
            .0
            .entry((by, node.clone()))
            .or_insert_with_key(|(by, _)| cluster.walk(by).iter().any(ties_all))
    }
}

/// Nodes that are down or drained count too, because they may come back.
fn is_only_node(cluster: &Cluster, process: &Process, node: &NodeName) -> bool {
    let labels = &process.spec.place.require;
    match process.only_node() {
        Some(only) => only == node,
        None => {
            !labels.is_empty()
                && cluster
                    .nodes
                    .iter()
                    .all(|(name, one)| labels.is_subset(&one.labels) == (name == node))
        }
    }
}

/// The node of a task of `pando exec`, which it may use even if that node is drained. It is `None` for other children.
pub(crate) fn node_of_exec<'c>(cluster: &'c Cluster, path: &Path) -> Option<&'c NodeName> {
    if !cluster.follows(EXEC_ON_DRAINED_NODE) {
        return None;
    }
    cluster.process(path)?.spec.exec.as_ref()?.node.as_ref()
}

/// The node to which a colocated sibling of a new child is about to return, or the drained node on which one runs.
fn node_of_colocated<'c>(cluster: &'c Cluster, path: &Path) -> Option<&'c NodeName> {
    if !cluster.follows(REMEMBER_FOLDERS) {
        return None;
    }
    let by = colocated_by(cluster, path)?;
    let mut drained = cluster.nodes.values().filter(|node| node.drained).peekable();
    drained.peek()?;
    let running = drained
        .flat_map(|node| node.sessions.values())
        .flat_map(|session| within(&session.assigned, &by));
    let returning = entries_within(cluster.left_folders.all(), &by).map(|(path, _)| path);
    running
        .chain(returning)
        .find_map(|sibling| Some(cluster.process(sibling)?.folder_on_node()?.0))
}

impl Transition<'_> {
    /// Reserves slots on a drained node for the pinned children that have run there. `waiting` has children and groups.
    pub fn reserve_for_pinned<'p>(&mut self, waiting: impl IntoIterator<Item = &'p Path>) {
        if !self.cluster.follows(PINNED_CHILDREN_STAY) {
            return;
        }
        let mut pins = Pins::default();
        for path in waiting {
            if self.cluster.process(path).is_some() {
                self.reserve_if_pinned(path, &mut pins);
            } else if self.cluster.nodes.values().any(|node| node.drained) {
                processes_to_start(&self.cluster, path)
                    .iter()
                    .for_each(|path| self.reserve_if_pinned(path, &mut pins));
            }
        }
    }

    fn reserve_if_pinned(&mut self, path: &Path, pins: &mut Pins) {
        let cluster = &*self.cluster;
        let Some(process) = cluster.process(path).filter(|process| process.reservation.is_none()) else {
            return;
        };
        let last = process
            .home
            .as_ref()
            .map(|home| &home.node)
            .or_else(|| last_node(cluster, path))
            .or_else(|| node_of_colocated(cluster, path));
        let of_exec = node_of_exec(cluster, path);
        // The drain would stop any other temporary child again.
        if let Some(node) = of_exec.or(last)
            && is_drained(cluster, node)
            && (of_exec.is_some() || !is_temporary(cluster, path))
            && !process.spec.on_every_node
            && let Some(session) = cluster.nodes[node].current
            && (of_exec.is_some() || pins.is_pinned(cluster, path, node))
            && can_return(self.view(), path, node, session)
        {
            self.reserve(path, node.clone(), session);
            self.agenda.add(FollowUp::OfferFreeSlots);
        }
    }
}
