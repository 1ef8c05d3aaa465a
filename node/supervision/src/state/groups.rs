//! Which children restart together, stay together and move together.

use std::collections::BTreeSet;

use pando_protocol::added::Feature;
use pando_protocol::codec;
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::spec::{Label, NodeAbilities, Restart, Strategy};

use crate::state::cluster::{Body, Cluster, DownReason, ProcessPhase, Supervisor, SupervisorPhase};
use crate::state::queries::{has_its_last_run, is_down_for, is_startable};
use crate::state::subtree::name_below;

/// Whether the children of a supervisor stand and fall together.
pub(crate) fn is_group(cluster: &Cluster, path: &Path) -> bool {
    cluster.supervisor(path).is_some_and(|supervisor| supervisor.strategy.is_group())
}

/// The processes that start again where a member has to end: it alone, or what its group takes down and starts with it.
pub(crate) fn restarting_with(cluster: &Cluster, path: &Path) -> Vec<Path> {
    let Some(parent) = path.parent() else { return Vec::new() };
    let Some(supervisor) = cluster.supervisor(&parent) else { return Vec::new() };
    if !supervisor.strategy.is_group() {
        return vec![path.clone()];
    }
    let ended = supervisor.children.position(path.name()).unwrap_or(usize::MAX);
    let taken = supervisor.children.range(supervisor.strategy.restarts_with(ended)).map(|id| parent.child(id));
    let mut found = Vec::new();
    for member in taken.filter(|member| returns_with_its_group(cluster, member)) {
        collect(cluster, &member, &mut found);
    }
    found
}

/// Whether a member that its group takes down starts again with it: a temporary one only where it had not started yet.
pub fn returns_with_its_group(cluster: &Cluster, path: &Path) -> bool {
    let Some(member) = cluster.member(path) else { return false };
    let is_waiting = match &member.body {
        Body::Process(process) => matches!(process.phase, ProcessPhase::Pending(_)),
        Body::Supervisor(supervisor) => matches!(supervisor.phase, SupervisorPhase::Delayed { .. }),
    } || is_down_for(member, DownReason::Supervisor);
    is_waiting
        || (member.restart != Restart::Temporary
            && !is_down_for(member, DownReason::Rule)
            && !member.has_failed_alone())
}

pub(crate) fn is_taken_down(cluster: &Cluster, child: &Path) -> bool {
    let parent = cluster.above(child).next().filter(|(at, _)| child.ancestors().next() == Some(at.as_str()));
    parent.is_some_and(|(at, parent)| takes_down(at, parent, child))
}

/// Whether a group restart takes down a child or a supervisor above it.
pub(crate) fn is_taken_down_with(cluster: &Cluster, child: &Path) -> bool {
    cluster.above(child).any(|(at, supervisor)| takes_down(at, supervisor, child))
}

fn takes_down(at: &Path, supervisor: &Supervisor, below: &Path) -> bool {
    let taken = supervisor.taken_down();
    !taken.is_empty() && name_below(below, at).is_some_and(|name| taken.contains(name))
}

/// The processes that start with the next generation of a group, in start order.
pub fn processes_to_start(cluster: &Cluster, group: &Path) -> Vec<Path> {
    let Some(supervisor) = cluster.supervisor(group) else { return Vec::new() };
    let members = supervisor.children.iter().map(|id| group.child(id));
    let mut found = Vec::new();
    for member in members.filter(|member| is_startable(cluster, member)) {
        collect(cluster, &member, &mut found);
    }
    found
}

/// A process, or all processes below a supervisor that starts afresh: all but those that an operator stopped.
pub(crate) fn collect(cluster: &Cluster, path: &Path, found: &mut Vec<Path>) {
    let Some(member) = cluster.member(path).filter(|member| !member.is_held() && !member.removed) else { return };
    match &member.body {
        Body::Process(_) => found.push(path.clone()),
        Body::Supervisor(supervisor) => {
            supervisor.children.iter().for_each(|id| collect(cluster, &path.child(id), found));
        }
    }
}

/// The outermost supervisor above `path` that keeps everything below it on one node.
pub fn colocated_by(cluster: &Cluster, path: &Path) -> Option<Path> {
    cluster.above(path).filter(|(_, above)| above.colocate).last().map(|(at, _)| at.clone())
}

/// The supervisor that keeps a child, or all of a group, together with others; `None` where none does.
pub fn stays_with(cluster: &Cluster, path: &Path) -> Option<Path> {
    let keeps_its_own = cluster.supervisor(path).is_some_and(|supervisor| supervisor.colocate);
    colocated_by(cluster, path).or_else(|| keeps_its_own.then(|| path.clone()))
}

/// Whether a supervisor keeps all below it together, and not all that runs there is on one node.
pub(crate) fn is_apart(cluster: &Cluster, by: &Path) -> bool {
    if !cluster.supervisor(by).is_some_and(|supervisor| supervisor.colocate) || colocated_by(cluster, by).is_some() {
        return false;
    }
    let runs = cluster.walk(by).into_iter().filter(|path| !has_its_last_run(cluster, path));
    let nodes: BTreeSet<&NodeName> = runs.filter_map(|path| Some(&cluster.run(&path)?.node)).collect();
    nodes.len() > 1
}

/// What makes a run move with others, whichever of those asks: what it stays together with, or its group where each member takes
/// all others along. `None` where others may move without it.
pub(crate) fn moves_as_one(cluster: &Cluster, path: &Path) -> Option<Path> {
    let binds = |(level, (_, above)): &(usize, (&Path, &Supervisor))| {
        above.colocate || (*level == 0 && above.strategy == Strategy::OneForAll)
    };
    cluster.above(path).enumerate().filter(binds).last().map(|(_, (at, _))| at.clone())
}

/// The outermost supervisor above a child that makes it stand and fall, or stay together, with others.
pub(crate) fn group_of(cluster: &Cluster, path: &Path) -> Option<Path> {
    cluster
        .above(path)
        .filter(|(_, above)| above.strategy.is_group() || above.colocate)
        .last()
        .map(|(at, _)| at.clone())
}

/// What decides whether a node can take a child, beside the node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Requirements {
    slots: u32,
    require: BTreeSet<Label>,
    feature: Option<Feature>,
    abilities: NodeAbilities,
    /// The supervisor for whose sake it stays together with others.
    pub together: Option<Path>,
    /// The child itself, if only the node with its name can take it.
    bound: Option<Path>,
}

impl Requirements {
    /// The kind of the process at `path`.
    pub fn of(cluster: &Cluster, path: &Path) -> Option<Self> {
        let spec = &cluster.process(path)?.spec;
        Some(Self {
            slots: spec.slots,
            require: spec.place.require.clone(),
            feature: codec::newest_demand(spec),
            abilities: spec.needed_abilities(),
            together: colocated_by(cluster, path),
            bound: spec.on_every_node.then(|| path.clone()),
        })
    }
}
