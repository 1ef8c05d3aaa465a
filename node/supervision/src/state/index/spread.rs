//! Counts, on each node, the siblings that have the same label in `place.spread`, so that placement can spread them.
//! A child counts on the node that is reserved for its next run, if there is one. Otherwise children that move at the
//! same time would all choose the same node, because it would still look empty.

use std::collections::BTreeMap;

use imbl::OrdMap;
use pando_protocol::ids::{NodeName, Path};

use crate::state::cluster::{Body, Cluster, Member, Node, Process, ProcessPhase, Run};
use crate::state::turns::pool_of;
use crate::state::working_state::WorkingState;
use crate::versions::{SPARES_DISPLACE_NOBODY, SPREAD_WORKERS};

/// A supervisor and a spread key.
type Siblings = (Path, String);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Spread {
    children: OrdMap<Path, (Siblings, NodeName)>,
    counts: OrdMap<Siblings, OrdMap<NodeName, u32>>,
    /// The node of each child whose name is a number, as in a pool. `worker_counts` counts them by supervisor and node.
    workers: OrdMap<Path, NodeName>,
    worker_counts: OrdMap<(Path, NodeName), u32>,
    /// The destination of each run that is to move and has no reservation yet. `incoming` counts them by node.
    destinations: OrdMap<Path, NodeName>,
    incoming: OrdMap<NodeName, u32>,
}

impl Spread {
    pub(super) fn update(&mut self, path: &Path, member: &Member) {
        self.update_worker(path, member);
        self.update_destination(path, member);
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
        if let Some(key) = &process.spec.place.spread
            && let Some(node) = next_node(process)
            && let Some(parent) = path.parent()
        {
            *self
                .counts
                .entry((parent.clone(), key.clone()))
                .or_default()
                .entry(node.clone())
                .or_default() += 1;
            self.children
                .insert(path.clone(), ((parent, key.clone()), node.clone()));
        }
    }

    fn update_worker(&mut self, path: &Path, member: &Member) {
        let node = match member.process().and_then(next_node) {
            Some(node) if path.index().is_some() => Some(node),
            Some(_) | None => None,
        };
        if self.workers.get(path) == node {
            return;
        }
        let Some(pool) = path.parent() else { return };
        if let Some(former) = self.workers.remove(path) {
            count_down(&mut self.worker_counts, (pool.clone(), former));
        }
        if let Some(node) = node {
            self.workers.insert(path.clone(), node.clone());
            *self.worker_counts.entry((pool, node.clone())).or_default() += 1;
        }
    }

    fn update_destination(&mut self, path: &Path, member: &Member) {
        let has_no_reservation = member.process().is_some_and(|process| process.reservation.is_none());
        let node = if has_no_reservation {
            member.run().and_then(planned_node)
        } else {
            None
        };
        if self.destinations.get(path) == node {
            return;
        }
        if let Some(former) = self.destinations.remove(path) {
            count_down(&mut self.incoming, former);
        }
        if let Some(node) = node {
            self.destinations.insert(path.clone(), node.clone());
            *self.incoming.entry(node.clone()).or_default() += 1;
        }
    }
}

/// The node on which a process counts when children are spread. That is its reserved node, or else the destination of
/// its planned move, or else the node on which it runs.
fn next_node(process: &Process) -> Option<&NodeName> {
    let run = if let ProcessPhase::Assigned(run) = &process.phase {
        Some(run)
    } else {
        None
    };
    process
        .reservation
        .as_ref()
        .map(|place| &place.node)
        .or(run.map(|run| planned_node(run).unwrap_or(&run.node)))
}

/// The node to which a run is planned to move. Unlike `Run::destination`, this still returns that node once the run is
/// stopping. The index counts children by this node and is not updated when a run begins to stop, so a different result
/// would make its counts wrong.
fn planned_node(run: &Run) -> Option<&NodeName> {
    Some(&run.plan.as_ref()?.destination.as_ref()?.node)
}

fn count_down<K: Ord + Clone>(counts: &mut OrdMap<K, u32>, key: K) {
    let left = counts.remove(&key).filter(|count| *count > 1);
    counts.extend(left.map(|count| (key, count - 1)));
}

impl WorkingState<'_> {
    /// Updates the per-node counts of siblings and workers, by which placement spreads children, and the holders of
    /// fixed ports. Call this after each change to the spec, node or reservation of a process.
    pub fn update_spread(&mut self, path: &Path) {
        if let Some(member) = self.0.members.get(path) {
            self.0.index.spread.update(path, member);
            self.0.index.port_holders.update(path, member);
        }
    }
}

impl Cluster {
    /// For each of `nodes`, the number of other workers of this child's pool on that node.
    pub(crate) fn workers_on(&self, path: &Path, nodes: &[(&NodeName, &Node)]) -> Vec<u32> {
        if !self.follows(SPREAD_WORKERS) {
            return vec![0; nodes.len()];
        }
        let Some(pool) = pool_of(self, path) else {
            return vec![0; nodes.len()];
        };
        let Spread {
            workers, worker_counts, ..
        } = &self.index.spread;
        let own = workers.get(path);
        let spares = self.nodes_of_spares(path);
        let mut found = Vec::with_capacity(nodes.len());
        // `nodes` is mostly sorted by name. For each sorted stretch, walk through the sorted worker counts once, which
        // is much cheaper than a lookup for each node.
        for sorted in nodes.chunk_by(|(one, _), (next, _)| one < next) {
            let [first, last] = [0, sorted.len() - 1].map(|at| (pool.clone(), sorted[at].0.clone()));
            let mut counts = worker_counts
                .range(first..=last)
                .map(|((_, node), count)| (node, *count))
                .peekable();
            for (name, _) in sorted {
                while counts.next_if(|(node, _)| node < name).is_some() {}
                let count = counts.next_if(|(node, _)| node == name).map_or(0, |(_, count)| count);
                found.push(count - u32::from(own == Some(*name)) - times(&spares, name));
            }
        }
        found
    }

    /// The node of each spare worker beside this regular one. Spares leave soon, so they must not displace it.
    fn nodes_of_spares(&self, path: &Path) -> Vec<&NodeName> {
        let is_spare = |path: &Path| self.member(path).is_some_and(Member::is_spare);
        let Some(pool) = pool_of(self, path) else {
            return Vec::new();
        };
        if !self.follows(SPARES_DISPLACE_NOBODY) || is_spare(path) {
            return Vec::new();
        }
        let last_first = self
            .supervisor(pool)
            .into_iter()
            .flat_map(|pool| pool.children.iter().rev());
        last_first
            .map(|id| pool.child(id))
            .take_while(is_spare)
            .filter_map(|spare| self.index.spread.workers.get(&spare))
            .collect()
    }

    /// The number of runs that are to move to a node and have no reservation there yet.
    pub(crate) fn incoming(&self, node: &NodeName) -> u32 {
        self.index.spread.incoming.get(node).copied().unwrap_or(0)
    }

    /// For each of `nodes`, the number of this child's siblings on all nodes that have the same value of the label
    /// `key`. For the key `zone`, that is the number of siblings in each node's zone.
    pub(crate) fn siblings_near(&self, path: &Path, key: &str, nodes: &[(&NodeName, &Node)]) -> Vec<u32> {
        let Spread { children, counts, .. } = &self.index.spread;
        let own = children.get(path).map(|(_, node)| node);
        let spares = self.nodes_of_spares(path);
        let mut by_value: BTreeMap<&str, u32> = BTreeMap::new();
        for (name, count) in path
            .parent()
            .and_then(|parent| counts.get(&(parent, key.to_owned())))
            .into_iter()
            .flatten()
        {
            let Some(node) = self.nodes.get(name) else { continue };
            *by_value.entry(label_value(node, key)).or_default() +=
                (count - u32::from(own == Some(name))).saturating_sub(times(&spares, name));
        }
        nodes
            .iter()
            .map(|(_, node)| by_value.get(label_value(node, key)).copied().unwrap_or(0))
            .collect()
    }
}

/// The node's value of the label `key`. It is empty if the node lacks the label, so all such nodes count as one value.
fn label_value<'a>(node: &'a Node, key: &str) -> &'a str {
    node.labels
        .iter()
        .find(|label| label.key == key)
        .map_or("", |label| &label.value)
}

fn times(nodes: &[&NodeName], name: &NodeName) -> u32 {
    nodes.iter().filter(|node| **node == name).count() as u32
}
