//! Checks placement, remaining delays and the limit on the start rate against `docs/supervision.md`.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_protocol::cause::{CauseClass, Exit, ExitHow};
use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::message::{Change, DifferenceKind};
use pando_protocol::session::Observation;
use pando_protocol::spec::{ProcessSpec, Restart};
use pando_supervision::check::colocated_by;
use pando_supervision::cluster::{
    Cluster, DownReason, Group, JobStart, Member, Node, Pending, ProcessPhase, Run, Stage, StopReason, SupervisorPhase,
};
use pando_supervision::placement::failed_nodes::failed_nodes;
use pando_supervision::{Applied, Command, Done, Event, EventKind};

use super::payers::Step;
use crate::invariants::ports::{fixed_ports, rival_on};

/// Checks what a step placed, moved and restarted.
pub fn check(step: Step<'_>, applied: &Applied) -> Result<(), String> {
    the_best_node_is_chosen(step)?;
    those_placed_in_one_go_are_spread(step)?;
    what_never_started_is_tried_elsewhere(step)?;
    a_delay_goes_along_to_another_node(step, applied)?;
    starts_after_a_loss_are_braked(step, applied)?;
    each_receiver_is_braked(step)?;
    what_starts_during_a_brake_is_braked(step, applied)?;
    who_waits_is_told_once(step, applied)?;
    only_what_differs_is_updated(step, applied)
}

/// What went on waiting, be it for something else, is no news.
fn who_waits_is_told_once(step: Step<'_>, applied: &Applied) -> Result<(), String> {
    // An event about many children has the path of their tree, whose root may be a group that waits itself.
    let is_about_one = |event: &&Event| !event.sentence().contains(" children of tree ");
    let told = applied
        .events
        .iter()
        .filter(|event| event.kind == EventKind::ChildWaiting)
        .filter(is_about_one);
    for path in told.filter_map(|event| event.path.as_ref()) {
        let waits = |cluster: &Cluster| {
            cluster
                .pending_at(path)
                .filter(|pending| pending.waits_for.is_some())
                .cloned()
        };
        let went_on = waits(step.before)
            .zip(waits(step.after))
            .is_some_and(|(old, new)| old.order == new.order);
        if went_on {
            return Err(format!("who waits is told once: {path} waited before"));
        }
    }
    Ok(())
}

/// Where exactly one child was placed, its node is the best by the order in `node/supervision/src/placement/choice.rs`.
fn the_best_node_is_chosen(step: Step<'_>) -> Result<(), String> {
    let is_new = |path: &Path, run: &Run| {
        step.before
            .run(path)
            .is_none_or(|old| old.incarnation != run.incarnation)
    };
    let mut placed = step
        .after
        .members
        .keys()
        .filter_map(|path| Some((path, step.after.run(path)?)));
    let Some((path, run)) = placed.by_ref().find(|(path, run)| is_new(path, run)) else {
        return Ok(());
    };
    if placed.any(|(path, run)| is_new(path, run)) || run.after.is_some() || is_placed_with_others(step, path) {
        return Ok(());
    }
    if step.before.copy_of(path).is_some_and(|copy| copy.node == run.node) {
        return Ok(()); // The node of its copy is back.
    }
    if was_tied_to(step, path, &run.node) {
        return Ok(());
    }
    if step.after.suspicion(path).is_some() {
        return Ok(()); // A trial has its own order of nodes.
    }
    if run.stopping == Some(StopReason::Update) {
        return Ok(()); // It was placed with the spec that it had before its turn in a rolling update.
    }
    let has_recall = |cluster: &Cluster| {
        cluster
            .members
            .keys()
            .any(|at| cluster.process(at).is_some_and(|one| one.recall.is_some()))
    };
    if step
        .after
        .awake_workers(&step.after.mailbox_of(path).unwrap_or_else(|| path.clone()))
        .is_some()
        && (has_recall(step.before) || has_recall(step.after))
    {
        return Ok(()); // A better node may keep its free slots for another child.
    }
    if has_sibling_that_goes_to_sleep(step, path) {
        return Ok(()); // The choice came first, and saw that sibling as healthy.
    }
    if rival_on(step.after, path, &run.node).is_some_and(|rival| {
        let stops_for_update = step.after.run(rival).and_then(|run| run.stopping) == Some(StopReason::Update);
        stops_for_update && fixed_ports(step.before, rival) != fixed_ports(step.after, rival)
    }) {
        return Ok(()); // The choice came first, and an update then gave the same port to another child of that node.
    }
    let fitting = step
        .after
        .nodes
        .iter()
        .filter(|(name, node)| fits(step.after, path, run, name, node));
    let best = fitting.min_by_key(|(name, node)| rank(step.after, path, run, name, node));
    match best {
        Some((name, _)) if *name == run.node => Ok(()),
        None if goes_back(step, path, run) => Ok(()),
        best => Err(format!(
            "placement takes the best node: {path} went to {}, best is {best:?}",
            run.node
        )),
    }
}

fn has_sibling_that_goes_to_sleep(step: Step<'_>, path: &Path) -> bool {
    let sleeps = |cluster: &Cluster, other: &Path| cluster.run(other).is_some_and(Run::stops_for_sleep);
    let mut siblings = step
        .after
        .members
        .keys()
        .filter(|other| other.parent() == path.parent());
    siblings.any(|other| sleeps(step.after, other) && !sleeps(step.before, other))
}

/// The wait for an upgraded node ends with the placement, so only the earlier state shows it.
fn was_tied_to(step: Step<'_>, path: &Path, node: &NodeName) -> bool {
    step.before
        .process(path)
        .is_some_and(|process| process.only_node() == Some(node))
}

/// Whether a child that ran on a drained node starts there again.
fn goes_back(step: Step<'_>, path: &Path, run: &Run) -> bool {
    let ran_there = step.before.run(path).is_some_and(|old| old.node == run.node)
        || crate::invariants::homes::is_pinned(step.after, path, &run.node);
    let place = step
        .before
        .process(path)
        .and_then(|process| process.reservation.as_ref());
    let is_drained = step.after.nodes.get(&run.node).is_some_and(|node| node.drained);
    is_drained && (ran_there || place.is_some_and(|place| place.node == run.node))
}

/// Whether the place of a child was chosen together with those of others, or before this step.
fn is_placed_with_others(step: Step<'_>, path: &Path) -> bool {
    let mut above = path.parent();
    let mut with_others = false;
    while let Some(at) = above {
        let supervisors = [step.before, step.after]
            .map(|cluster| cluster.supervisor(&at))
            .into_iter()
            .flatten();
        with_others |= supervisors.into_iter().any(|one| {
            let is_settled = one.group().is_none_or(|group| *group == Group::Settled);
            one.colocate || one.strategy.is_group() || !is_settled
        });
        above = at.parent();
    }
    // Room that is kept for a group counts; where it changed in this step, it may have been another when the place was chosen.
    let kept = |cluster: &Cluster| {
        let sessions = cluster.nodes.values().flat_map(|node| node.sessions.values());
        sessions
            .flat_map(|session| session.reserved.iter().cloned())
            .collect::<Vec<_>>()
    };
    with_others || kept(step.before) != kept(step.after)
}

/// Where a child is going to run, or runs.
fn whereabouts<'a>(cluster: &'a Cluster, path: &Path) -> Option<&'a NodeName> {
    let place = cluster.process(path)?.reservation.as_ref().map(|place| &place.node);
    place.or(cluster.run(path).map(|run| &run.node))
}

/// The node for which a run is planned that has no place there yet.
fn destination<'a>(cluster: &'a Cluster, path: &Path) -> Option<&'a NodeName> {
    let run = cluster
        .run(path)
        .filter(|_| cluster.process(path).is_some_and(|one| one.reservation.is_none()))?;
    Some(&run.plan.as_ref()?.destination.as_ref()?.node)
}

/// The node on which a child counts when its sibling is placed. A spare worker counts only for other spares.
fn counted_on<'a>(cluster: &'a Cluster, path: &Path, placed: &Path) -> Option<&'a NodeName> {
    let is_spare = |path: &Path| cluster.member(path).is_some_and(Member::is_spare);
    if cluster.head.rules >= 8 && is_spare(path) && !is_spare(placed) {
        return None;
    }
    destination(cluster, path).or(whereabouts(cluster, path))
}

/// However many siblings got runs or places, with others or alone: no value of the label is two ahead of one that had room, where all
/// who were placed could go to either.
fn those_placed_in_one_go_are_spread(step: Step<'_>) -> Result<(), String> {
    let parents: BTreeSet<Path> = step.after.members.keys().filter_map(Path::parent).collect();
    for parent in parents {
        let siblings = step
            .after
            .members
            .keys()
            .filter(|path| path.parent().as_ref() == Some(&parent));
        let siblings: Vec<&Path> = siblings.filter(|path| spread_key(step.after, path).is_some()).collect();
        // One that lost the place to which it was to move is where it ran, and nothing was chosen.
        let runs_on = |path: &Path| {
            let [before, after] = [step.before, step.after].map(|cluster| cluster.run(path).map(|run| run.incarnation));
            after == before
                && step
                    .after
                    .process(path)
                    .is_some_and(|process| process.reservation.is_none())
        };
        // A member of a group gives up another place for the node on which it has just ended.
        let returns = |path: &Path| {
            let last_node = step.before.run(path).map(|run| &run.node);
            // A child with a copy returns to the node of that copy.
            let of_copy = step.before.copy_of(path).map(|copy| &copy.node);
            step.after.run(path).is_none() && last_node == whereabouts(step.after, path)
                || of_copy.is_some() && of_copy == whereabouts(step.after, path)
                || is_reserved_by_its_returning_node(step, path)
        };
        let is_new = |path: &Path| {
            whereabouts(step.after, path) != whereabouts(step.before, path) && !runs_on(path) && !returns(path)
        };
        let is_there = |path: &Path| whereabouts(step.after, path).is_some();
        let new: Vec<&Path> = siblings
            .iter()
            .copied()
            .filter(|path| is_there(path) && is_new(path))
            .collect();
        let Some(first) = new.first().and_then(|path| step.after.process(path)) else {
            continue;
        };
        let wishes = |spec: &ProcessSpec| (spec.place.clone(), spec.slots);
        let alike = |path: &&Path| {
            let process = step.after.process(path);
            step.after.suspicion(path).is_none()
                && fixed_ports(step.after, path).is_empty()
                && process.is_some_and(|one| one.refusals.is_empty() && wishes(&one.spec) == wishes(&first.spec))
        };
        // One that was placed anew where it was chose among them, too; and so did all of a group that begins to start.
        let run = |cluster: &Cluster, path: &Path| cluster.run(path).map(|run| run.incarnation);
        let starts =
            |cluster: &Cluster| cluster.supervisor(&parent).and_then(|one| one.group()) == Some(&Group::Starting);
        let has_place = |path: &Path| {
            step.after
                .process(path)
                .is_some_and(|process| process.reservation.is_some())
        };
        let group_begins = starts(step.after) && !starts(step.before);
        let begins =
            |path: &&Path| run(step.after, path) != run(step.before, path) || (group_begins && has_place(path));
        if siblings
            .iter()
            .copied()
            .filter(begins)
            .chain(new.iter().copied())
            .all(|path| alike(&path))
        {
            new.iter()
                .try_for_each(|path| has_no_better_value(step, path, &siblings))?;
        }
    }
    Ok(())
}

/// A node that returns reserves slots for the children that it has lost and that still wait.
fn is_reserved_by_its_returning_node(step: Step<'_>, path: &Path) -> bool {
    let Some(place) = step
        .after
        .process(path)
        .and_then(|process| process.reservation.as_ref())
    else {
        return false;
    };
    let cause = step
        .after
        .member(path)
        .and_then(|member| member.last_cause()?.innermost());
    step.before.session(&place.node, place.session).is_none()
        && step.after.pending_at(path).is_some()
        && cause.is_some_and(|cause| cause.class == CauseClass::NodeLost && cause.node.as_ref() == Some(&place.node))
}

fn spread_key<'a>(cluster: &'a Cluster, path: &Path) -> Option<&'a str> {
    cluster.process(path)?.spec.place.spread.as_deref()
}

fn has_no_better_value(step: Step<'_>, path: &Path, siblings: &[&Path]) -> Result<(), String> {
    let (Some(process), Some(key), Some(chosen)) = (
        step.after.process(path),
        spread_key(step.after, path),
        whereabouts(step.after, path),
    ) else {
        return Ok(());
    };
    let is_sent_there = step
        .after
        .run(path)
        .is_some_and(|run| run.stopping == Some(StopReason::Rebalance));
    let is_colocated = colocated_by(step.after, path).is_some();
    if is_sent_there || is_colocated || process.spec.on_every_node || was_tied_to(step, path, chosen) {
        return Ok(()); // The rules had no choice.
    }
    if has_reserved_for_finished_children(step, path) {
        return Ok(());
    }
    let value = |node: &NodeName| {
        step.after
            .nodes
            .get(node)?
            .labels
            .iter()
            .find(|label| label.key == key)
            .map(|l| l.value.clone())
    };
    let alike = siblings
        .iter()
        .filter(|other| spread_key(step.after, other) == Some(key));
    let theirs: Vec<&NodeName> = alike.filter_map(|other| counted_on(step.after, other, path)).collect();
    let crowd = |node: &NodeName| theirs.iter().filter(|other| value(other) == value(node)).count();
    let place = &process.spec.place;
    let preferred = |node: &Node| place.prefer.iter().filter(|label| node.labels.contains(label)).count();
    let had_room = |cluster: &Cluster, name: &NodeName| {
        let used = |node: &Node| {
            node.sessions
                .values()
                .map(|session| u64::from(session.used))
                .sum::<u64>()
        };
        let node = cluster.nodes.get(name);
        node.is_none_or(|node| used(node) + u64::from(process.spec.slots) <= u64::from(node.slots))
    };
    let Some(there) = step.after.nodes.get(chosen).filter(|node| !node.drained) else {
        return Ok(());
    };
    // A try prefers any node to one on which the child has failed before.
    let has_failed_on = |name: &NodeName| {
        step.after.member(path).is_some_and(|member| {
            let mut causes = member.history.iter().filter_map(|entry| entry.cause.innermost());
            (member.downtime.is_some() || step.after.is_retried_forever(path))
                && causes.any(|cause| cause.class.is_failure() && cause.node.as_ref() == Some(name))
        })
    };
    for (name, node) in &step.after.nodes {
        let could_go = node.current.is_some()
            && !has_failed_on(name)
            && !node.drained
            && process.may_run_on(name)
            && place.require.iter().all(|label| node.labels.contains(label))
            && node.can_enforce(process.spec.needed_abilities())
            && node.too_old_for(&process.spec).is_none()
            && had_room(step.before, name)
            && had_room(step.after, name)
            && !has_released_a_place(step, name)
            && (!node.is_avoided(step.now()) || there.is_avoided(step.now()))
            && (!node.is_late || there.is_late)
            && preferred(node) >= preferred(there);
        if could_go && value(name) != value(chosen) && crowd(name) + 1 < crowd(chosen) {
            return Err(format!(
                "siblings are spread: {path} went to {chosen}, where {} are, and {} are where {name} is",
                crowd(chosen),
                crowd(name)
            ));
        }
    }
    Ok(())
}

/// A recovering group reserves slots for its finished children, and frees them in the same step. So any node may have been full.
fn has_reserved_for_finished_children(step: Step<'_>, path: &Path) -> bool {
    let starts =
        |cluster: &Cluster, at: &Path| cluster.supervisor(at).and_then(|one| one.group()) == Some(&Group::Starting);
    let is_finished = |at: &Path| {
        step.after
            .process(at)
            .is_some_and(|one| one.phase == ProcessPhase::Down(DownReason::Finished))
    };
    std::iter::successors(path.parent(), Path::parent).any(|group| {
        starts(step.after, &group)
            && !starts(step.before, &group)
            && step.after.members[&group].downtime.is_some()
            && step
                .after
                .members
                .keys()
                .any(|at| at.is_within(&group) && is_finished(at))
    })
}

/// Such a node may have been full in the middle of the step.
fn has_released_a_place(step: Step<'_>, name: &NodeName) -> bool {
    let sessions = step
        .before
        .nodes
        .get(name)
        .into_iter()
        .flat_map(|node| node.sessions.values());
    sessions
        .flat_map(|session| &session.reserved)
        .any(|path| whereabouts(step.after, path) != Some(name))
}

/// What a node takes besides this run.
fn others(node: &Node, name: &NodeName, run: &Run) -> (u64, usize) {
    let used: u64 = node.sessions.values().map(|session| u64::from(session.used)).sum();
    let children: usize = node
        .sessions
        .values()
        .map(|session| session.assigned.len() + session.reserved.len())
        .sum();
    if *name == run.node {
        (used - u64::from(run.slots), children - 1)
    } else {
        (used, children)
    }
}

fn fits(cluster: &Cluster, path: &Path, run: &Run, name: &NodeName, node: &Node) -> bool {
    let Some(process) = cluster.process(path) else {
        return false;
    };
    let room = others(node, name, run).0 + u64::from(process.spec.slots) <= u64::from(node.slots);
    node.current.is_some()
        && !node.drained
        && room
        && process.may_run_on(name)
        && (!process.spec.on_every_node || path.name() == name.as_str())
        && process
            .spec
            .exec
            .as_ref()
            .is_none_or(|exec| exec.node.as_ref() == Some(name))
        && process
            .spec
            .place
            .require
            .iter()
            .all(|label| node.labels.contains(label))
        && node.can_enforce(process.spec.needed_abilities())
        && node.too_old_for(&process.spec).is_none()
        && (!process.spec.awaits_ports || *name == run.node || rival_on(cluster, path, name).is_none())
}

fn rank(cluster: &Cluster, path: &Path, run: &Run, name: &NodeName, node: &Node) -> ([usize; 5], i64, u32, [usize; 4]) {
    let Some(process) = cluster.process(path) else {
        return Default::default();
    };
    let place = &process.spec.place;
    let preferred = place.prefer.iter().filter(|label| node.labels.contains(label)).count();
    let penalty = process.refusals.get(name).map_or(0, |refusal| {
        let minutes = cluster.head.now.saturating_sub(refusal.at).as_secs() / 60;
        if minutes >= 32 { 0 } else { refusal.count >> minutes }
    });
    let value = |node: &Node, key: &str| {
        node.labels
            .iter()
            .find(|label| label.key == key)
            .map(|label| label.value.clone())
    };
    let parent = path.parent().unwrap_or_else(|| path.clone());
    let crowd = place.spread.as_ref().map_or(0, |key| {
        let siblings = cluster
            .members
            .keys()
            .filter(|other| **other != *path && other.parent().as_ref() == Some(&parent));
        let alike = siblings.filter(|other| {
            cluster
                .process(other)
                .is_some_and(|process| process.spec.place.spread.as_ref() == Some(key))
        });
        let there = alike.filter_map(|other| cluster.nodes.get(counted_on(cluster, other, path)?));
        there.filter(|other| value(other, key) == value(node, key)).count()
    });
    let preferred = -i64::try_from(preferred).unwrap_or(0);
    let is_counted = cluster.head.rules >= 7 && cluster.supervisor(&parent).is_some_and(|above| above.is_pool);
    let is_fellow = |other: &&Path| is_counted && *other != path && other.parent().as_ref() == Some(&parent);
    let fellows = cluster.members.keys().filter(is_fellow);
    let workers = fellows
        .filter(|other| counted_on(cluster, other, path) == Some(name))
        .count();
    let incoming = cluster
        .members
        .keys()
        .filter(|other| destination(cluster, other) == Some(name))
        .count();
    let failed = failed_nodes(cluster, path);
    let endings = cluster.members[path]
        .history
        .iter()
        .filter_map(|entry| entry.cause.innermost());
    let slept_on = endings
        .max_by_key(|cause| cause.incarnation)
        .and_then(|cause| cause.node.as_ref());
    let lacks_files = process.was_woken && slept_on.is_some_and(|last| last != name);
    let is_last = [
        process.refused_by.contains(name).into(),
        rival_on(cluster, path, name).is_some().into(),
        failed.iter().rposition(|one| *one == name).map_or(0, |at| at + 1),
        node.is_late.into(),
        node.is_avoided(cluster.head.now).into(),
    ];
    (
        is_last,
        preferred,
        penalty,
        [crowd, lacks_files.into(), workers, others(node, name, run).1 + incoming],
    )
}

/// A temporary child that a node could not start is not over while another node, the first to be tried after it, could.
fn what_never_started_is_tried_elsewhere(step: Step<'_>) -> Result<(), String> {
    let Some(Observation::Exited {
        exit: Exit {
            how: ExitHow::StartFailed(_),
            ..
        },
        ..
    }) = step.observation()
    else {
        return Ok(());
    };
    let Some((path, run)) = step.reported_run().filter(|(_, run)| run.stopping.is_none()) else {
        return Ok(());
    };
    let (Some(member), Some(process)) = (step.before.member(path), step.before.process(path)) else {
        return Ok(());
    };
    let above = || std::iter::successors(path.parent(), Path::parent).filter_map(|at| step.before.supervisor(&at));
    let goes_on = above().all(|supervisor| supervisor.is_up() && supervisor.taken_down().is_empty());
    let stands_alone = above().all(|supervisor| !supervisor.colocate);
    if member.restart != Restart::Temporary || member.is_held() || member.removed || !goes_on || !stands_alone {
        return Ok(());
    }
    if step.before.wanted_spec(path) != Some(&process.spec) && process.spec.job.is_some() {
        return Ok(()); // Its new spec may not ask for this run any more.
    }
    if process.job.as_ref().is_some_and(|job| job.start == JobStart::Dropped)
        && process.occasion().is_some_and(|occasion| occasion.failures == 0)
    {
        return Ok(()); // Its time was missed or the job was paused, so the run must not start anywhere.
    }
    let had_room = |node: &Node| {
        let used: u64 = node.sessions.values().map(|session| u64::from(session.used)).sum();
        used + u64::from(run.slots) <= u64::from(node.slots)
    };
    let another = step.before.nodes.iter().find(|(name, node)| {
        let has_labels = process
            .spec
            .place
            .require
            .iter()
            .all(|label| node.labels.contains(label))
            && node.can_enforce(process.spec.needed_abilities())
            && node.too_old_for(&process.spec).is_none();
        **name != run.node
            && node.current.is_some()
            && !node.drained
            && has_labels
            && process.may_run_on(name)
            && had_room(node)
    });
    let is_over = step
        .after
        .process(path)
        .is_some_and(|process| matches!(process.phase, ProcessPhase::Down(_)));
    match another {
        Some((name, _)) if process.refused_by.is_empty() && is_over => {
            Err(format!("{path} never ran, is over, and was not tried on {name}"))
        }
        Some(_) | None => Ok(()),
    }
}

/// A run that waited out a delay when its node was lost or went does not start sooner elsewhere.
fn a_delay_goes_along_to_another_node(step: Step<'_>, applied: &Applied) -> Result<(), String> {
    for path in step.before.members.keys().filter(|path| !started_anew(applied, path)) {
        let Some(old) = step.before.run(path).filter(|old| matches!(old.stage, Stage::Assigned)) else {
            continue;
        };
        let moves = matches!(old.stopping, None | Some(StopReason::Shutdown));
        let (Some(process), true) = (step.after.process(path), moves) else {
            continue;
        };
        let due = old.since.saturating_add(old.delay);
        let starts = match &process.phase {
            ProcessPhase::Pending(Pending { not_before, .. }) => *not_before,
            ProcessPhase::Assigned(new) if new.incarnation != old.incarnation => step.now().saturating_add(new.delay),
            ProcessPhase::Assigned(_) | ProcessPhase::Down(_) => continue,
        };
        let reported = matches!(step.observation(), Some(Observation::Exited { .. }));
        if starts < due && !reported && !super::unreachable::is_taken_back(step.before, step.after, path) {
            return Err(format!(
                "a delay goes along: {path} owed until {due:?} and may start at {starts:?}"
            ));
        }
    }
    Ok(())
}

/// Whether a supervisor above started in this step, and what is below it with it, or in order.
fn started_anew(applied: &Applied, path: &Path) -> bool {
    let is_above = |above: &Path| path.is_within(above) && path != above;
    let is_start =
        |event: &Event| event.kind == EventKind::SupervisorStarted && event.path.as_ref().is_some_and(is_above);
    applied.events.iter().any(is_start)
}

/// Of the children of one loss, fifty may start at once; the rest keep 20 ms between each other. What a group takes down starts with
/// it: at once, or once the longest of the delays of all of it is over. Those below a supervisor that starts in the same step start
/// for that reason.
fn starts_after_a_loss_are_braked(step: Step<'_>, applied: &Applied) -> Result<(), String> {
    if matches!(step.command, Command::Write(_) | Command::Tick) {
        return Ok(());
    }
    // From version 8 on, each session has a rate of its own.
    let mut sessions = step.before.nodes.values().flat_map(|node| node.sessions.keys());
    match step.after.head.rules {
        ..8 => one_loss_is_braked(step, applied, None),
        _ => sessions.try_for_each(|session| one_loss_is_braked(step, applied, Some(*session))),
    }
}

/// No node gets more than fifty lost children at once, apart from those that had a place or start with others.
fn each_receiver_is_braked(step: Step<'_>) -> Result<(), String> {
    let is_counted = |path: &&Path| {
        let cause = step
            .after
            .member(path)
            .and_then(|member| member.last_cause()?.innermost());
        step.after
            .run(path)
            .is_some_and(|run| run.incarnation.0 >= step.before.head.next_incarnation)
            && cause.is_some_and(|cause| cause.class == CauseClass::NodeLost)
            && !is_placed_with_others(step, path)
    };
    for (name, node) in step.after.nodes.iter().filter(|_| step.after.head.rules >= 8) {
        let count = node
            .sessions
            .values()
            .flat_map(|session| &session.assigned)
            .filter(is_counted)
            .count();
        if count > 50 {
            return Err(format!(
                "a receiver is braked: {name} gets {count} lost children at once"
            ));
        }
    }
    Ok(())
}

fn one_loss_is_braked(step: Step<'_>, applied: &Applied, session: Option<SessionId>) -> Result<(), String> {
    const FREE: usize = 50;
    let is_lost = |run: &Run| run.delay.is_zero() && session.is_none_or(|session| session == run.session);
    let lost = step
        .before
        .members
        .keys()
        .filter(|path| step.before.run(path).is_some_and(is_lost));
    let (mut free, mut held) = (0, Vec::new());
    // A child that a spec has added again starts as a new one.
    let is_new = |path: &Path| step.before.member(path).is_some_and(Member::is_postponed);
    for path in lost.filter(|path| !started_anew(applied, path) && !is_new(path)) {
        let (old, process) = (step.before.run(path), step.after.process(path));
        match process.map(|process| &process.phase) {
            // It waits for its turn on the node that gets it.
            Some(ProcessPhase::Pending(pending))
                if session.is_some() && pending.not_before > step.now() && whereabouts(step.after, path).is_some() => {}
            // Where a group was taken down that is one no more, all of it waits for one delay. What waits for other nodes to come back
            // does so for all of them.
            Some(ProcessPhase::Pending(pending)) if pending.not_before > step.now() && pending.waits_for.is_none() => {
                // The retry of a job has a delay of its own.
                if !is_taken_down(step.before, path) && step.after.suspicion(path).is_none() && !step.after.is_job(path)
                {
                    held.push(pending.not_before);
                }
            }
            Some(ProcessPhase::Pending(_)) => free += 1,
            Some(ProcessPhase::Assigned(new)) if old.is_some_and(|old| old.incarnation != new.incarnation) => free += 1,
            Some(ProcessPhase::Down(DownReason::Supervisor)) if starts_with_its_group(step, path) => free += 1,
            Some(ProcessPhase::Assigned(_) | ProcessPhase::Down(_)) | None => {}
        }
    }
    held.sort();
    if free > FREE {
        return Err(format!("a loss is braked: {free} start at once"));
    }
    match held
        .windows(2)
        .find(|pair| pair[1] - pair[0] < Duration::from_millis(20))
    {
        Some(pair) => Err(format!("a loss is braked: two start within {:?}", pair[1] - pair[0])),
        None => Ok(()),
    }
}

/// While starts after a loss are held back, a supervisor that starts has no more than fifty children that start with it at once.
fn what_starts_during_a_brake_is_braked(step: Step<'_>, applied: &Applied) -> Result<(), String> {
    const FREE: usize = 50;
    if step.before.head.rate_limited_until <= step.now() {
        return Ok(());
    }
    let begins = applied
        .events
        .iter()
        .filter(|event| event.kind == EventKind::SupervisorStarted);
    for path in begins.filter_map(|event| event.path.as_ref()) {
        let Some(supervisor) = step.after.supervisor(path).filter(|one| !one.strategy.is_group()) else {
            continue;
        };
        let starts_at_once = |child: &Path| match step.after.process(child).map(|process| &process.phase) {
            Some(ProcessPhase::Assigned(run)) => run.since == step.now() && run.delay.is_zero(),
            Some(ProcessPhase::Pending(pending)) => pending.not_before <= step.now(),
            Some(ProcessPhase::Down(_)) | None => false,
        };
        let at_once = supervisor
            .children
            .iter()
            .filter(|id| starts_at_once(&path.child(id)))
            .count();
        if at_once > FREE {
            return Err(format!("a loss is braked: {at_once} children of {path} start at once"));
        }
    }
    Ok(())
}

fn is_taken_down(cluster: &Cluster, path: &Path) -> bool {
    let above = path.parent().and_then(|parent| cluster.supervisor(&parent));
    above.is_some_and(|above| !above.taken_down().is_empty())
}

/// Whether a child is down until a group above it starts, and that waits for no delay.
fn starts_with_its_group(step: Step<'_>, path: &Path) -> bool {
    // Its group goes on to the next one after a supervisor that ended for good.
    let is_over = |at: &Path| {
        let supervisor = step.after.supervisor(at);
        supervisor.is_some_and(|above| matches!(above.phase, SupervisorPhase::Down(DownReason::Finished)))
    };
    let mut all = std::iter::successors(Some(path.clone()), Path::parent);
    if all.any(|at| {
        is_over(&at)
            || step
                .after
                .member(&at)
                .is_none_or(|member| member.is_held() || member.removed)
    }) {
        return false;
    }
    let above = std::iter::successors(path.parent(), Path::parent);
    let mut groups = above.filter_map(|above| step.after.supervisor(&above)?.group());
    groups
        .find(|group| **group != Group::Settled)
        .is_some_and(|group| match group {
            Group::TakingDown { not_before, .. }
            | Group::Pending {
                pending: Pending { not_before, .. },
                ..
            } => *not_before <= step.now(),
            Group::Starting | Group::Settled => true,
        })
}

/// A spec stops only the runs of processes that it changes or leaves out.
fn only_what_differs_is_updated(step: Step<'_>, applied: &Applied) -> Result<(), String> {
    let (Command::Write(write), Ok(Done::Changed(changed))) = (step.command, &applied.outcome) else {
        return Ok(());
    };
    if !matches!(write.change, Change::Apply(_)) {
        return Ok(());
    }
    for path in step.before.members.keys() {
        let (Some(old), Some(new)) = (step.before.run(path), step.after.run(path)) else {
            continue;
        };
        let restarts = changed.differences.iter().any(|difference| {
            difference.path == *path
                && matches!(
                    difference.what,
                    DifferenceKind::Restarted | DifferenceKind::Added | DifferenceKind::Moved
                )
        });
        // What an operator has stopped passes its turn at once.
        let was_reached_by_update = (step
            .before
            .rollouts
            .stage(path)
            .or(step.after.rollouts.stage(path))
            .is_some()
            || pando_supervision::check::is_held_or_removed(step.before, path))
            && step.before.process(path).map(|old| &old.spec) != step.after.wanted_spec(path);
        if old.stopping.is_none() && new.stopping == Some(StopReason::Update) && !restarts && !was_reached_by_update {
            return Err(format!(
                "only changed children restart: {path} is stopped for an update"
            ));
        }
    }
    Ok(())
}
