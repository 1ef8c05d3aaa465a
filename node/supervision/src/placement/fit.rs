//! Decides whether one node can take a child, and how good a choice it is.

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::spec::ProcessSpec;

use crate::state::cluster::{Cluster, FileArrival, Node, Process, ProcessPhase};
use crate::state::queries::{free, used};

/// Whether a node can take a child.
pub(crate) fn takes(name: &NodeName, node: &Node, process: &Process) -> bool {
    let takes_work = node.current.is_some() && !node.drained;
    takes_work && has_room(node, &process.spec) && suits(name, node, process)
}

/// The reason why a node cannot take a child, or `None` if it can.
pub(crate) fn obstacle(name: &NodeName, node: &Node, process: &Process) -> Option<String> {
    if takes(name, node, process) {
        return None;
    }
    let what = match node.current {
        None => "is down".into(),
        Some(_) if node.drained => "is drained".into(),
        Some(_) => lacking_labels(name, node, process).unwrap_or_else(|| {
            format!(
                "has {} of {} slots free, {} needed",
                free(node),
                node.slots,
                process.spec.slots
            )
        }),
    };
    Some(what)
}

/// The label, feature or ability that a child requires and a node lacks, as text. It is `None` if the node has them
/// all.
pub(crate) fn lacking_labels(name: &NodeName, node: &Node, process: &Process) -> Option<String> {
    let spec = &*process.spec;
    if let Some(only) = process
        .only_node()
        .into_iter()
        .chain(&spec.place.node)
        .find(|only| *only != name)
    {
        return Some(format!("is not the node {only}"));
    }
    if has_labels(node, spec) {
        return None;
    }
    if let Some(feature) = node.too_old_for(spec) {
        return Some(format!("is too old for {} (upgrade it)", feature.name));
    }
    if spec.place.require.is_subset(&node.labels) {
        return node.cannot_enforce(spec.needed_abilities());
    }
    let missing: Vec<_> = spec
        .place
        .require
        .difference(&node.labels)
        .map(ToString::to_string)
        .collect();
    Some(format!("lacks the label {}", missing.join(" and ")))
}

/// Whether a child may run on a node, if that is up and has room.
pub(crate) fn suits(name: &NodeName, node: &Node, process: &Process) -> bool {
    process.may_run_on(name) && has_labels(node, &process.spec)
}

pub(crate) fn has_labels(node: &Node, spec: &ProcessSpec) -> bool {
    spec.place.require.is_subset(&node.labels)
        && node.too_old_for(spec).is_none()
        && node.can_enforce(spec.needed_abilities())
}

pub(crate) fn has_room(node: &Node, spec: &ProcessSpec) -> bool {
    used(node) + u64::from(spec.slots) <= u64::from(node.slots)
}

/// How well a node suits a child. The lowest rank is the best, and the node's name breaks a tie.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// False if a planned move of the child has already chosen this node. False sorts first, so the move keeps its
    /// destination. That matters because the destination must fetch the child's files before the move. If it could
    /// change meanwhile, the fetch could start over forever.
    is_no_destination: bool,
    pub has_refused: bool,
    /// Whether another child has one of the fixed ports there. The caller sets this.
    pub lacks_port: bool,
    /// How recently a child that is tried again has failed there, if it has. The caller sets this.
    pub last_failure: Option<usize>,
    /// After an outage all nodes are avoided, so a late one needs a rank of its own.
    pub is_late: bool,
    pub is_avoided: bool,
    preferred: std::cmp::Reverse<usize>,
    pub penalty: u32,
    /// The number of the child's siblings on nodes that share this node's value of the `spread` label.
    siblings_near: u32,
    /// Whether the child is a waking worker that last ran on another node, which has its files. The caller sets this.
    pub lacks_files: bool,
    /// The number of other workers of the child's pool on this node.
    workers: u32,
    pub children: usize,
}

pub(crate) fn rank(cluster: &Cluster, name: &NodeName, node: &Node, all: &[&Process], crowd: (u32, u32)) -> Rank {
    let preferred = all
        .iter()
        .map(|process| process.spec.place.prefer.intersection(&node.labels).count())
        .sum();
    let penalties = all.iter().filter_map(|process| process.refusals.get(name));
    let penalty = penalties
        .map(|refusal| refusal.count_at(cluster.head.now))
        .fold(0, u32::saturating_add);
    let children: usize = node
        .sessions
        .values()
        .map(|session| session.assigned.len() + session.reserved.len())
        .sum();
    let incoming = cluster.incoming(name) as usize;
    let is_destination = |process: &&Process| matches!(&process.phase, ProcessPhase::Assigned(run) if run.destination().is_some_and(|to| to.node == *name && !matches!(to.files, FileArrival::Failed(_))));
    Rank {
        is_no_destination: !all.iter().any(is_destination),
        is_late: node.is_late,
        has_refused: all.iter().any(|process| process.refused_by.contains(name)),
        is_avoided: node.is_avoided(cluster.head.now),
        preferred: std::cmp::Reverse(preferred),
        lacks_port: false,
        last_failure: None,
        penalty,
        siblings_near: crowd.0,
        lacks_files: false,
        workers: crowd.1,
        children: children + incoming,
    }
}

/// For each of `nodes`, two counts that help to spread a child: its siblings on the nodes that share this node's value
/// of the `spread` label, and the other workers of its pool on this node.
pub(crate) fn crowds(
    cluster: &Cluster,
    path: &Path,
    spec: &ProcessSpec,
    nodes: &[(&NodeName, &Node)],
) -> Vec<(u32, u32)> {
    let near = spec
        .place
        .spread
        .as_ref()
        .map(|key| cluster.siblings_near(path, key, nodes));
    near.unwrap_or_else(|| vec![0; nodes.len()])
        .into_iter()
        .zip(cluster.workers_on(path, nodes))
        .collect()
}

/// Whether a child may run on this node at all. A child with `count = "every_node"` may run only on the node that it is
/// named after.
pub(crate) fn is_its_node(path: &Path, process: &Process, node: &NodeName) -> bool {
    !process.spec.on_every_node || path.name() == node.as_str()
}
