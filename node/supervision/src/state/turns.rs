//! Whether planned work may stop a run that serves. See `docs/rolling-updates.md#planned-work`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::{ChildId, NodeName, Path};
use pando_protocol::spec::{ProcessSpec, UpdatePolicy};

use crate::state::cluster::{Cluster, FileArrival, Member, Run};
use crate::state::groups::{colocated_by, group_of};
use crate::state::queries::{is_drained, is_temporary};
use crate::state::rollouts::{Replacement, ReplacementStage};
use crate::state::subtree::{entries_within, within};
use crate::versions::RULES_7;

/// The search for a cycle of dependencies gives up after this many members, and then assumes that there is one.
const MAX_WAITERS: usize = 64;

/// Why a run that serves is not stopped yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// This worker of the same pool does not serve, or is on trial in an update.
    Away(Path),
    /// The worker that was last restarted or moved must stay healthy until this time.
    Rest(Duration),
    /// This spare worker does not serve yet.
    Spare(Path),
    /// The next run could not start, because this dependency is not ready.
    Dependency(Path),
    /// The run at this path depends on the waiting run, and leaves the drained node first.
    Dependent(Path),
    /// The files of this child have not arrived at this node. The text is the error of the last fetch, if it failed.
    Files(Path, NodeName, Option<String>),
}

/// The pool of which this is a worker.
pub(crate) fn pool_of<'c>(cluster: &'c Cluster, worker: &Path) -> Option<&'c Path> {
    worker.index()?;
    cluster.above(worker).next().filter(|(_, above)| above.is_pool).map(|(pool, _)| pool)
}

/// The member within which runs take turns: the pool of a worker, or else the child itself.
pub(crate) fn turn_taker(cluster: &Cluster, path: &Path) -> Path {
    pool_of(cluster, path).unwrap_or(path).clone()
}

/// The key `update` that covers a member.
pub(crate) fn update_policy(cluster: &Cluster, path: &Path) -> Option<UpdatePolicy> {
    cluster.policies(path)?.update_of(path).copied()
}

/// The pace of restarts and moves. Without the key `update`, one worker goes at a time, and being ready is enough.
pub(crate) fn pace_of(cluster: &Cluster, pool: &Path) -> UpdatePolicy {
    update_policy(cluster, pool).unwrap_or(UpdatePolicy { healthy_for: Duration::ZERO, ..UpdatePolicy::default() })
}

/// Whether this run has to leave a drained node, and must wait for its turn in its pool.
pub(crate) fn leaves_in_turn(cluster: &Cluster, path: &Path, run: &Run) -> bool {
    run.serves()
        && cluster.follows(RULES_7)
        && is_drained(cluster, &run.node)
        && pool_of(cluster, path).is_some()
        && colocated_by(cluster, path).is_none()
        && !is_temporary(cluster, path)
}

/// The workers of a pool that are on trial in an update which has not halted.
pub(crate) fn on_trial<'c>(cluster: &'c Cluster, pool: &'c Path) -> impl Iterator<Item = &'c Path> {
    let scope = entries_within(cluster.rollouts.processes(), pool).next().map(|(_, replacement)| &replacement.scope);
    let scope = scope.filter(|scope| cluster.rollouts.scopes().get(*scope).is_some_and(|one| one.halted.is_none()));
    let queue = scope.and_then(|scope| cluster.rollouts.queues().get(scope)).into_iter().flat_map(|all| &all.on_trial);
    queue.map(|(_, path)| path).filter(|path| path.is_within(pool))
}

/// At most `most` of the workers that count against a pool's `at_once`: those that are unavailable, unreachable or on
/// trial.
pub(crate) fn busy_workers<'c>(cluster: &'c Cluster, pool: &'c Path, most: u32) -> Vec<&'c Path> {
    let away = cluster.index.turns.away();
    let silent = cluster.nodes.values().flat_map(|node| node.sessions.values()).filter(|session| session.silent);
    let unreachable = silent.flat_map(|session| within(&session.assigned, pool));
    let unreachable = unreachable.filter(|path| *path != pool && cluster.run(path).is_some_and(Run::serves));
    let is_listed = |path: &Path| {
        away.contains(path) || cluster.run(path).is_some_and(|run| run.serves() && cluster.is_unreachable(run))
    };
    let others = on_trial(cluster, pool).filter(|path| !is_listed(path));
    within(away, pool).chain(unreachable).chain(others).take(most as usize).collect()
}

/// The paths under which a pool with this `extra` has its spare workers.
pub(crate) fn spare_paths(cluster: &Cluster, pool: &Path, extra: u32) -> Vec<Path> {
    let Some(count) = (extra > 0).then(|| cluster.pool_size(pool)).flatten() else { return Vec::new() };
    (count..count + extra).map(|index| pool.child(&ChildId::index(index))).collect()
}

/// The first spare worker that cannot stand in for another yet. A spare that an operator has stopped is not waited for.
pub(crate) fn missing_spare(cluster: &Cluster, pool: &Path, extra: u32) -> Option<Path> {
    let is_wanted = |spare: &Path| !cluster.member(spare).is_some_and(Member::is_held);
    spare_paths(cluster, pool, extra).into_iter().filter(is_wanted).find(|spare| {
        let is_on_trial = matches!(cluster.rollouts.stage(spare), Some(ReplacementStage::OnTrial { .. }));
        cluster.healthy_run(spare).is_none() || (is_on_trial && on_trial(cluster, pool).any(|path| path == spare))
    })
}

/// Why the next worker of a pool may not restart or move yet, if anything prevents it.
pub(crate) fn obstacle_in_pool(cluster: &Cluster, pool: &Path) -> Option<Obstacle> {
    let pace = pace_of(cluster, pool);
    let busy = busy_workers(cluster, pool, pace.at_once);
    if busy.len() == pace.at_once as usize {
        return busy.first().map(|path| Obstacle::Away((*path).clone()));
    }
    cluster.supervisor(pool)?.rests_until.map(Obstacle::Rest)
}

/// The dependency or dependent that keeps a run from being stopped, regardless of the rest of its pool.
pub(crate) fn own_obstacle(cluster: &Cluster, path: &Path) -> Option<Obstacle> {
    let run = cluster.run(path).filter(|run| run.serves() && cluster.follows(RULES_7))?;
    if let Some(missing) = cluster.missing_dependency(path) {
        return Some(Obstacle::Dependency(missing));
    }
    is_drained(cluster, &run.node).then(|| awaited_dependent(cluster, path, run))?.map(Obstacle::Dependent)
}

/// The obstacle of a run whose files have not arrived at its destination yet.
pub(crate) fn awaited_files(cluster: &Cluster, path: &Path) -> Option<Obstacle> {
    let destination = cluster.run(path).filter(|run| run.serves())?.destination()?;
    let problem = match &destination.files {
        FileArrival::Arrived => return None,
        FileArrival::Awaited => None,
        FileArrival::Failed(why) => Some(why.clone()),
    };
    Some(Obstacle::Files(path.clone(), destination.node.clone(), problem))
}

/// Whether a run serves, and a run on the same node depends on it.
pub(crate) fn has_dependent_on_its_node(cluster: &Cluster, path: &Path) -> bool {
    cluster.healthy_run(path).is_some_and(|run| awaited_dependent(cluster, path, run).is_some())
}

/// The spec and the update entry of a worker that still has its old spec, if that spec is known to work.
pub(crate) fn old_worker<'c>(cluster: &'c Cluster, pool: &'c Path) -> Option<(&'c Arc<ProcessSpec>, &'c Replacement)> {
    let mut workers = entries_within(cluster.rollouts.processes(), pool);
    let (path, part) =
        workers.find(|(_, part)| matches!(part.stage, ReplacementStage::Outdated { is_unproven: false, .. }))?;
    Some((&cluster.process(path)?.spec, part))
}

/// A run on the same node that depends on this one, and so has to leave first. If groups depend on each other in a
/// cycle, none of them waits.
fn awaited_dependent(cluster: &Cluster, path: &Path, run: &Run) -> Option<Path> {
    cluster.dependents_of(path).next()?;
    let here = &cluster.session(&run.node, run.session)?.assigned;
    let unit = |path: &Path| group_of(cluster, path).unwrap_or_else(|| path.clone());
    let runs_of_dependents = |of: &Path| -> Option<Path> {
        let mut runs = cluster.dependents_of(of).flat_map(|holder| within(here, holder));
        runs.find(|other| cluster.run(other).is_some_and(|run| !run.awaits_dependency()) && unit(other) != unit(of))
            .cloned()
    };
    let dependent = runs_of_dependents(path)?;
    let Some(group) = group_of(cluster, path) else { return Some(dependent) };
    let (mut seen, mut open) = (BTreeSet::new(), vec![group.clone()]);
    while let Some(at) = open.pop() {
        for waiter in cluster.dependents_of(&at).flat_map(|holder| within(here, holder).take(1)).map(unit) {
            if (waiter == group && at != group) || seen.len() > MAX_WAITERS {
                return None;
            }
            if seen.insert(waiter.clone()) {
                open.push(waiter);
            }
        }
    }
    Some(dependent)
}
