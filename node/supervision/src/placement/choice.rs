//! Where a child runs: a pure function of the state, in phases.
//!
//! Required labels, then capacity, for all that stays together on one node; among those that have both the best by: not refused in this round, preferred labels, penalty
//! of failed starts (these order, they never exclude), spread, fewest workers of the same pool, fewest children, node name.

use std::cell::LazyCell;

use pando_protocol::ids::{NodeName, Path, SessionId};

use crate::placement::colocation::colocation;
use crate::placement::fit::{crowds, has_labels, has_room, is_its_node, obstacle, rank, takes};
use crate::placement::trials::best_for_trial;
use crate::state::cluster::{Cluster, DownReason, Node, Process, ProcessPhase, Reservation, Run};
use crate::state::colocated::CachedView;
use crate::state::groups::colocated_by;
use crate::state::queries::{free, is_drained};
use crate::state::subtree::name_below;

/// The node that should run the child at `path`, with its session; or what the child waits for, in a sentence that names the
/// nodes and what each lacks. Room that is kept for others is taken.
pub fn choose(view: CachedView<'_>, path: &Path) -> Result<(NodeName, SessionId), String> {
    let cluster = view.cluster;
    let Some(process) = cluster.process(path) else { return Err("it is no process".into()) };
    let colocation = LazyCell::new(|| colocation(view, path)); // Where no node has room, none needs to be asked about others.
    let fits = |&(name, node): &(&NodeName, &Node)| {
        is_its_node(path, process, name)
            && takes(node, process)
            && colocation.as_ref().is_none_or(|together| together.fits(name, node))
    };
    let nodes = cluster.nodes.iter().map(|(name, node)| (name, node.as_ref()));
    let mut nodes: Vec<_> = nodes.skip_while(|node| !fits(node)).collect();
    if nodes.is_empty() {
        if let Some((name, node)) =
            cluster.nodes.iter().find(|(name, _)| process.spec.on_every_node && is_its_node(path, process, name))
        {
            return Err(format!("its node {name} {}", obstacle(node, process).unwrap_or_default()));
        }
        return Err(nothing_fits(cluster, process, |name, node| colocation.as_ref()?.obstacle(name, node)));
    }
    if cluster.suspicion(path).is_some() {
        nodes = best_for_trial(cluster, path, process, nodes.into_iter().filter(fits).collect());
    }
    let crowds = crowds(cluster, path, &process.spec, &nodes);
    // Where a node is chosen for all of a group, the wishes of all count.
    let all = match &*colocation {
        Some(colocation) if colocation.is_open() => colocation.to_come.as_slice(),
        Some(_) | None => &[process],
    };
    let mut best = None;
    for ((name, node), crowd) in nodes.into_iter().zip(crowds) {
        let rank = rank(cluster, name, node, all, crowd);
        // Comparing labels costs more than ranking, and few nodes are better than all before them.
        if best.is_none_or(|(best, _, _)| rank < best) && fits(&(name, node)) {
            best = Some((rank, name, node));
        }
    }
    let chosen = best.and_then(|(_, name, node)| Some((name.clone(), node.current?)));
    chosen.ok_or_else(|| "no node is up".into())
}

/// The best node for a running child, if the child is spread better there than on `here` and loses no preferred label.
pub(crate) fn better_spread(view: CachedView<'_>, path: &Path, here: &NodeName) -> Option<(NodeName, SessionId)> {
    let (spec, best) = (&view.cluster.process(path)?.spec, choose(view, path).ok()?);
    let nodes = [here, &best.0].map(|name| (name, view.cluster.nodes[name].as_ref()));
    let preferred = nodes.map(|(_, node)| spec.place.prefer.intersection(&node.labels).count());
    let crowds = view.cluster.siblings_near(path, spec.place.spread.as_ref()?, &nodes);
    (crowds[1] < crowds[0] && preferred[1] >= preferred[0]).then_some(best)
}

/// Whether a node that did not refuse a child in this round can take it now, and nobody has to go along.
pub(crate) fn fits_elsewhere_alone(view: CachedView<'_>, path: &Path) -> bool {
    let Some(process) = view.cluster.process(path) else { return false };
    let colocation = colocation(view, path);
    let together = |name: &NodeName, node: &Node| colocation.as_ref().is_none_or(|all| all.fits(name, node));
    let fits = nodes_that_fit(view.cluster, process, together).unwrap_or_default();
    fits.into_iter().any(|(name, _)| !process.refused_by.contains(name))
}

/// The nodes that can take a process, where `together` says whether those let them that it stays with; `None` where no node can.
pub(crate) fn nodes_that_fit<'a>(
    cluster: &'a Cluster,
    process: &Process,
    together: impl Fn(&NodeName, &Node) -> bool,
) -> Option<Vec<(&'a NodeName, &'a Node)>> {
    let nodes = cluster.nodes.iter().map(|(name, node)| (name, node.as_ref()));
    let fits: Vec<_> = nodes.filter(|(name, node)| takes(node, process) && together(name, node)).collect();
    (!fits.is_empty()).then_some(fits)
}

/// What each node lacks, where none can take a process; `together` says it for the sake of those that it stays with.
pub(crate) fn nothing_fits(
    cluster: &Cluster,
    process: &Process,
    together: impl Fn(&NodeName, &Node) -> Option<String>,
) -> String {
    const SHOWN: usize = 5;
    let lacks = cluster.nodes.iter().take(SHOWN).filter_map(|(name, node)| {
        obstacle(node, process).or_else(|| together(name, node)).map(|what| format!("{name} {what}"))
    });
    match (lacks.collect::<Vec<_>>().join(", "), cluster.nodes.len()) {
        (_, 0) => "no node has joined yet".into(),
        (lacks, count) if count > SHOWN => format!("no node can take it: {lacks} and {} more", count - SHOWN),
        (lacks, _) => format!("no node can take it: {lacks}"),
    }
}

/// Whether a node could take the child at `path` under this session, were it not drained.
pub fn can_return(view: CachedView<'_>, path: &Path, name: &NodeName, session: SessionId) -> bool {
    let lets = |node| colocation(view, path).is_none_or(|all| all.lets_return_to(name, node));
    can_return_alone(view, path, name, session) && view.cluster.nodes.get(name).is_some_and(|node| lets(node))
}

/// The same, wherever others are that the child stays together with: those may come back, too.
pub fn can_return_alone(view: CachedView<'_>, path: &Path, name: &NodeName, session: SessionId) -> bool {
    let Some(node) = view.cluster.nodes.get(name).filter(|node| node.current == Some(session)) else { return false };
    let Some(process) = view.cluster.process(path) else { return false };
    has_labels(node, &process.spec) && has_room(node, &process.spec)
}

/// How many nodes could take the child at `path` now.
pub(crate) fn fitting(cluster: &Cluster, path: &Path) -> usize {
    let Some(process) = cluster.process(path) else { return 0 };
    cluster.nodes.values().filter(|node| takes(node, process)).count()
}

/// How many nodes could take all that the child at `path` stays together with; `None` where it does not.
pub(crate) fn fitting_all(view: CachedView<'_>, path: &Path) -> Option<usize> {
    let colocation = colocation(view, path)?;
    let fits = nodes_that_fit(view.cluster, view.cluster.process(path)?, |name, node| colocation.fits(name, node));
    Some(fits.map_or(0, |nodes| nodes.len()))
}

pub(crate) fn could_start_elsewhere(cluster: &Cluster, path: &Path) -> bool {
    let Some(process) = cluster.process(path) else { return false };
    let Some(moving) = moving_along(cluster, path).filter(|_| !process.spec.on_every_node) else { return false };
    let all = || moving.iter().filter_map(|path| cluster.process(path)).chain([process]);
    let needed: u64 = all().map(|process| u64::from(process.spec.slots)).sum();
    cluster.nodes.iter().any(|(name, node)| {
        let theirs = moving.iter().filter_map(|path| cluster.run(path)).filter(|run| run.node == *name);
        let room = free(node) + theirs.map(|run| u64::from(run.slots)).sum::<u64>();
        let refused = process.refused_by.contains(name);
        let fits = needed <= room && all().all(|process| has_labels(node, &process.spec));
        node.current.is_some() && !node.drained && !refused && fits
    })
}

/// The other processes that go along when a child has to go to another node, because they stay together; `None` where some of
/// those would go on where they are, so that the child cannot go either.
fn moving_along(cluster: &Cluster, path: &Path) -> Option<Vec<Path>> {
    let Some(by) = colocated_by(cluster, path) else { return Some(Vec::new()) };
    let parent = path.parent()?;
    let supervisor = cluster.supervisor(&parent)?;
    let restarting = supervisor.strategy.restarts_with(supervisor.children.position(path.name())?);
    let restarts = |name: &str| supervisor.children.position(name).is_some_and(|at| restarting.contains(&at));
    let mut moving = Vec::new();
    for below in cluster.walk(&by).into_iter().filter(|below| below != path) {
        let Some(process) = cluster.process(&below) else { continue };
        match &process.phase {
            ProcessPhase::Down(DownReason::Held | DownReason::Finished | DownReason::Rule | DownReason::Failed) => {
                continue;
            }
            ProcessPhase::Assigned(run) if run.stopping.is_none() => {
                if !name_below(&below, &parent).is_some_and(restarts) {
                    return None;
                }
            }
            ProcessPhase::Assigned(_) | ProcessPhase::Pending(_) | ProcessPhase::Down(DownReason::Supervisor) => {}
        }
        moving.push(below);
    }
    Some(moving)
}

/// Whether a child whose run ended can be restarted where it ran: on a drained node only where no other could take it. A
/// move may wait for room, a restart must not.
pub(crate) fn can_stay(view: CachedView<'_>, path: &Path, run: &Run) -> bool {
    let could_leave = || has_reservation(view, path) || choose(view, path).is_ok();
    can_return(view, path, &run.node, run.session) && !(is_drained(view.cluster, &run.node) && could_leave())
}

/// Whether room is kept for a child that can be used: its node takes work, and the others that it stays with are there.
pub(crate) fn has_reservation(view: CachedView<'_>, path: &Path) -> bool {
    is_reserved(view, path, false)
}

/// Whether usable room is kept for a child: on a drained node, or on one that takes work.
pub fn is_reserved(view: CachedView<'_>, path: &Path, on_drained: bool) -> bool {
    let Some(place) = reserved_on(view.cluster, path, on_drained) else { return false };
    let anchor = colocation(view, path).and_then(|together| together.anchor);
    anchor.is_none_or(|anchor| anchor == place.node)
}

/// The room that is kept for a child under the current session of a node: of one that is drained, or of one that takes work.
pub(crate) fn reserved_on<'a>(cluster: &'a Cluster, path: &Path, drained: bool) -> Option<&'a Reservation> {
    let place = cluster.process(path)?.reservation.as_ref()?;
    let node = cluster.nodes.get(&place.node)?;
    (node.current == Some(place.session) && node.drained == drained).then_some(place)
}
