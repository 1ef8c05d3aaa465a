//! Checks that a temporary child on a drained node ends with the last member of its group there, and not before.

use std::sync::Arc;

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::spec::Restart;
use pando_supervision::check::{colocated_by, is_held_or_removed};
use pando_supervision::cluster::{
    Body, Cluster, Group, Process, ProcessPhase, Run, Stage, StopReason, Supervisor, SupervisorPhase,
};

use super::{Broken, processes};

/// Where nothing else of its group runs there, or is to, it is asked to end.
pub(super) fn no_temporary_child_is_left_alone_on_a_drained_node(cluster: &Cluster) -> Result<(), Broken> {
    let may_finish = |process: &Process| process.runs_to_its_end() || process.spec.exec.is_some();
    for (path, ..) in
        processes(cluster).filter(|(_, member, process)| member.restart == Restart::Temporary && !may_finish(process))
    {
        let Some(run) = cluster.run(path).filter(|run| run.stopping.is_none()) else {
            continue;
        };
        let is_drained = cluster.nodes.get(&run.node).is_some_and(|node| node.drained);
        let above = std::iter::successors(path.parent(), Path::parent).filter_map(|above| cluster.supervisor(&above));
        let mut above = above.map(|above| above.is_up() && above.taken_down().is_empty());
        let is_awaited =
            cluster.is_unreachable(run) || is_held_or_removed(cluster, path) || !above.all(|goes_on| goes_on);
        if is_drained
            && !is_awaited
            && !others(cluster, path)
                .iter()
                .any(|other| is_there(cluster, other, &run.node))
        {
            return Err(format!(
                "{path} is temporary and alone on {}, which is drained",
                run.node
            ));
        }
    }
    Ok(())
}

/// It is asked to end for a drain only where nothing of its group goes on there for lack of another place, or where those leave with
/// which it is to stay together.
pub(super) fn a_temporary_child_ends_with_the_last_of_its_group(
    before: &Cluster,
    after: &Cluster,
) -> Result<(), Broken> {
    for (path, ..) in processes(after).filter(|(_, member, _)| member.restart == Restart::Temporary) {
        let begins = |run: &&Run| {
            let was = before.run(path).filter(|old| old.incarnation == run.incarnation);
            run.stopping == Some(StopReason::Drain) && was.is_none_or(|old| old.stopping.is_none())
        };
        let Some(run) = after.run(path).filter(begins) else {
            continue;
        };
        let goes_on = |other: &Path| {
            let stays = after
                .run(other)
                .is_some_and(|other| other.stopping.is_none() && other.session == run.session);
            let is_placed = after
                .process(other)
                .is_some_and(|process| process.reservation.is_some());
            stays && !is_placed && is_there(after, other, &run.node) && !is_held_or_removed(after, other)
        };
        let together = colocated_by(after, path).map_or_else(Vec::new, |by| after.walk(&by));
        let mut places = together
            .iter()
            .filter_map(|other| after.process(other)?.reservation.as_ref());
        let is_current = after
            .nodes
            .get(&run.node)
            .is_some_and(|node| node.current == Some(run.session))
            && places.all(|place| place.node == run.node);
        if let Some(other) = others(after, path)
            .into_iter()
            .find(|other| is_current && goes_on(other))
        {
            return Err(format!(
                "{path} is asked to leave {} while {other} goes on there",
                run.node
            ));
        }
    }
    Ok(())
}

/// The state after a step, but with those ready that it asked to leave a drained node, as soon as what starts after one has found
/// another; and with what it asked to move, so that what starts after it has room.
pub(super) fn before_drain_stops(before: &Cluster, after: &Cluster) -> Cluster {
    let mut was = after.clone();
    let leaves = |path: &Path, run: &&Run| {
        // All of its group is asked to end with it, the last one first. On a node that shuts down, the reason is the shutdown.
        let is_asked = matches!(
            run.stopping,
            Some(StopReason::Drain | StopReason::Move | StopReason::Group | StopReason::Shutdown)
        ) || (run.stopping == Some(StopReason::Update) && after.rollouts.stage(path).is_some())
            // The last member of that group may be a supervisor. Its children then have their places already.
            || (run.stopping == Some(StopReason::Supervisor) && after.process(path).is_some_and(|it| it.reservation.is_some()));
        let old = before.run(path).filter(|old| old.incarnation == run.incarnation);
        is_asked && old.is_none_or(|old| old.stopping.is_none()) && matches!(run.stage, Stage::Ready { .. })
    };
    let asked = |path: &Path| after.run(path).filter(|run| leaves(path, run)).is_some();
    for (path, ..) in processes(after).filter(|(path, ..)| asked(path)) {
        if let Body::Process(process) = &mut Arc::make_mut(&mut was.members[path]).body
            && let ProcessPhase::Assigned(run) = &mut process.phase
        {
            run.stopping = None;
        }
        // Its group restarts with it.
        for above in std::iter::successors(path.parent(), Path::parent) {
            if let Body::Supervisor(Supervisor { phase, .. }) = &mut Arc::make_mut(&mut was.members[&above]).body
                && matches!(
                    phase,
                    SupervisorPhase::Up {
                        group: Group::TakingDown { .. },
                        ..
                    } | SupervisorPhase::Stopping { .. }
                )
            {
                *phase = SupervisorPhase::Up {
                    since: after.head.now,
                    group: Group::Settled,
                };
            }
        }
    }
    was
}

/// What is not temporary below the supervisors above a child, as far as one of these stands and falls, or stays together, as one.
fn others(cluster: &Cluster, path: &Path) -> Vec<Path> {
    let mut group = None;
    for above in std::iter::successors(path.parent(), Path::parent) {
        if cluster
            .supervisor(&above)
            .is_some_and(|above| above.strategy.is_group() || above.colocate)
        {
            group = Some(above);
        }
    }
    let all = group.map_or_else(Vec::new, |group| cluster.walk(&group));
    let lasts = |other: &Path| {
        cluster
            .member(other)
            .is_some_and(|member| member.restart != Restart::Temporary)
    };
    all.into_iter()
        .filter(|other| cluster.process(other).is_some() && lasts(other))
        .collect()
}

fn is_there(cluster: &Cluster, path: &Path, node: &NodeName) -> bool {
    let place = cluster.process(path).and_then(|process| process.reservation.as_ref());
    cluster.run(path).is_some_and(|run| run.node == *node) || place.is_some_and(|place| place.node == *node)
}
