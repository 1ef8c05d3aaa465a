//! Moves running children off a drained node, or onto one node with their colocated siblings.
//!
//! Children that restart together or are colocated move together, as soon as there are free slots for all of them. So a
//! move first finds all these children, then reserves slots for each, and only then stops their runs.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::spec::{Restart, Strategy};

use crate::placement::choice::{choose, has_reservation};
use crate::placement::drained::has_drained_reservation;
use crate::placement::fit::takes;
use crate::placement::gathering::{ColocatedSet, taken_along};
use crate::placement::pinned::node_of_exec;
use crate::state::agenda::FollowUp;
use crate::state::cluster::{Cluster, Group, Process, ProcessPhase, Run, Stage, StopReason, Supervisor};
use crate::state::groups::{
    colocated_by, group_of, is_apart, is_group, is_taken_down_with, moves_as_one, restarting_with,
};
use crate::state::index::{Ticket, open_nodes};
use crate::state::queries::{
    free, goes_on, has_its_last_run, is_drained, is_held_or_removed, is_temporary, is_to_run, returns, runs_on,
};
use crate::state::steps::{CHILD, NEXT_STEP, is_large};
use crate::state::transition::Transition;
use crate::state::turns::{Obstacle, awaited_files, leaves_in_turn, own_obstacle};
use crate::versions::{
    DRAIN_UNSTARTED_COLOCATED, DRAIN_UNSTARTED_MEMBERS, FETCH_BEFORE_MOVE, FINISH_BEFORE_STOP, INDEXED_PLACEMENT,
    OLD_SESSION_HOLDS_TEMPORARY, RESTARTING_TEMPORARY_KEEPS_SLOTS, TAKE_TURNS,
};

impl Transition<'_> {
    /// Moves runs off drained nodes. It tries only the runs for which another node has enough free slots.
    pub fn drain_into_free_slots(&mut self) {
        if !self.cluster.follows(INDEXED_PLACEMENT) {
            return self.try_every_move();
        }
        self.update_index();
        let mut pass = self.cluster.index.leaving.pass(&self.cluster);
        let mut without_room = BTreeSet::new();
        let mut left_on = BTreeMap::new();
        let mut too_long = BTreeMap::new();
        let mut stuck = BTreeSet::new();
        let now = self.now();
        let is_delayed = self.cluster.placement.retry().is_some_and(|retry| retry.drains);
        while let Some(entry) = pass.next(&self.cluster) {
            if is_delayed {
                self.cluster.records().placement.skip_try(now);
                return;
            }
            if self.is_step_over() {
                return self.pause_queue(NEXT_STEP);
            }
            let before = self.work_done();
            for Ticket { path, .. } in self.cluster.index.leavers(&self.cluster, &entry, usize::MAX) {
                if is_temporary(&self.cluster, &path) {
                    self.end_with_its_group(&path, &mut left_on);
                } else if !takes_too_many_along(&self.cluster, &path, &mut too_long) {
                    self.move_away(&path, &mut without_room);
                }
            }
            if self.work_done() == before {
                stuck.insert(group_of(&self.cluster, &entry).unwrap_or(entry));
            }
        }
        if stuck.iter().any(|group| is_large(&self.cluster, group)) {
            self.cluster.records().placement.delay_moves(now);
        }
    }

    /// Moves runs off drained nodes. Unlike `drain_into_free_slots`, this tries every run on such a node, even if no
    /// other node has enough free slots for it.
    pub fn try_every_move(&mut self) {
        let drained = self.cluster.nodes.values().filter(|node| node.drained);
        let mut runs: Vec<Path> = drained.flat_map(|node| runs_on(node)).collect();
        // The members of a group are tried before those of the groups nested in it.
        runs.sort_by_key(Path::depth);
        let (temporary, lasting): (Vec<Path>, Vec<Path>) =
            runs.into_iter().partition(|path| is_temporary(&self.cluster, path));
        let mut without_room = BTreeSet::new();
        for path in lasting {
            self.move_away(&path, &mut without_room);
        }
        let mut left_on = BTreeMap::new();
        for path in temporary {
            self.end_with_its_group(&path, &mut left_on);
        }
        if self.cluster.follows(TAKE_TURNS) {
            self.take_due_turns();
        }
    }

    /// Reserves slots elsewhere for a run and for all children that must move with it, and then stops their runs. No
    /// run stops unless they all fit. `without_room` collects the supervisors whose children failed to move together,
    /// so that each is tried only once.
    fn move_away(&mut self, path: &Path, without_room: &mut BTreeSet<Path>) {
        let is_here = self.cluster.run(path).is_some_and(|run| is_staying(&self.cluster, run));
        if !is_here || !goes_on(&self.cluster, path) || is_taken_down_with(&self.cluster, path) {
            return;
        }
        if self
            .cluster
            .run(path)
            .is_some_and(|run| leaves_in_turn(&self.cluster, path, run))
            || self.is_fetching(path)
        {
            return;
        }
        let whole = moves_as_one(&self.cluster, path);
        if whole.as_ref().is_some_and(|whole| without_room.contains(whole)) {
            return;
        }
        if !has_reservation(self.view(), path) && choose(self.view(), path).is_err() {
            // No node can take the child alone. If it is colocated, try to move it together with all its siblings.
            self.agenda
                .add_each(FollowUp::Gather, colocated_by(&self.cluster, path));
            without_room.extend(whole);
            return;
        }
        let MovePlan {
            leaving,
            needing,
            mut unstarted,
        } = moving_with(&self.cluster, path);
        if leaving.iter().any(|path| own_obstacle(&self.cluster, path).is_some()) {
            without_room.extend(whole);
            return;
        }
        unstarted.retain(|path| !has_reservation(self.view(), path));
        let needing = needing.into_iter().filter(|path| !has_reservation(self.view(), path));
        let needing: Vec<Path> = needing.chain(unstarted.iter().cloned()).collect();
        let drained_reservations = needing.iter().any(|path| has_drained_reservation(&self.cluster, path));
        let place_of = |path: &Path| Some((path.clone(), self.cluster.process(path)?.reservation.clone()));
        let former: Vec<_> = needing.iter().filter_map(place_of).collect();
        if self.reserve_all_for_move(needing).is_err() {
            without_room.extend(whole);
            return;
        }
        if !self.have_files_arrived(&leaving) {
            former
                .iter()
                .for_each(|(path, place)| self.restore_reservation(path, place.as_ref()));
            without_room.extend(whole);
            return;
        }
        // Temporary members that have not started got reservations above only to test that they fit, so remove those
        // again. If such a member has in fact started and the report is still on its way, it will never run again and
        // needs no slots. Otherwise its group reserves slots for it when the group restarts.
        unstarted.iter().for_each(|path| drop(self.take_reservation(path)));
        self.count_work(leaving.len() * CHILD);
        // Some of the moving children had reservations on a drained node, and gave them up for the new ones. Offer the
        // freed slots to waiting children. Although the node is drained, a child may start there if the rest of its
        // group waits for that child.
        if drained_reservations {
            self.agenda.add(FollowUp::OfferFreeSlots);
        }
        self.evict_all(Vec::from_iter(leaving), StopReason::Drain);
    }

    /// Whether a run waits for its files to arrive at a destination node that can still take it.
    fn is_fetching(&self, path: &Path) -> bool {
        let Some(Obstacle::Files(_, node, None)) = awaited_files(&self.cluster, path) else {
            return false;
        };
        self.cluster
            .nodes
            .get(&node)
            .zip(self.cluster.process(path))
            .is_some_and(|(known, process)| takes(&node, known, process))
    }

    /// Whether the nodes reserved for these runs have the children's files. A node that lacks them is asked to fetch
    /// them.
    fn have_files_arrived(&mut self, leaving: &BTreeSet<Path>) -> bool {
        if !self.cluster.follows(FETCH_BEFORE_MOVE) {
            return true;
        }
        let mut have_arrived = true;
        for path in leaving {
            let process = self.cluster.process(path).filter(|process| process.spec.has_files());
            let place = process.and_then(|process| process.reservation.clone());
            if let Some(place) = place
                && self.cluster.healthy_run(path).is_some()
            {
                have_arrived &= self.aim_at(path, &place.node);
            }
        }
        have_arrived
    }

    /// Stops a temporary run on a drained node, unless other members of its group must stay on that node. A temporary
    /// child never restarts, so it needs no reservation elsewhere. A running job is left to finish, and so is a
    /// `pando exec` that began after the drain.
    ///
    /// `left_on` caches, for each group, the drained nodes on which its members must stay.
    fn end_with_its_group(&mut self, path: &Path, left_on: &mut BTreeMap<Path, BTreeSet<NodeName>>) {
        let Some(run) = self.cluster.run(path).filter(|run| is_staying(&self.cluster, run)) else {
            return;
        };
        if !goes_on(&self.cluster, path) || is_taken_down_with(&self.cluster, path) {
            return;
        }
        if self.cluster.process(path).is_some_and(Process::runs_to_its_end)
            || node_of_exec(&self.cluster, path).is_some()
        {
            return;
        }
        let beside = group_of(&self.cluster, path);
        let left_on = beside.map(|group| {
            &*left_on
                .entry(group.clone())
                .or_insert_with(|| left_of(&self.cluster, &group))
        });
        if left_on.is_none_or(|nodes| !nodes.contains(&run.node)) {
            self.evict(path, StopReason::Drain);
        }
    }

    /// Moves colocated children to a node that can take them all, if one of them waits for slots or they run on
    /// different nodes. This runs after each round of placement.
    pub fn gather_colocated(&mut self) {
        let waiting = self.agenda.take_gatherings();
        let apart = self.apart_that_may_fit();
        for by in waiting.iter().chain(&apart) {
            self.gather(by);
        }
        // The loop above skips a colocated supervisor that has no running child, because there is nothing to move yet.
        // Its first child may get a node later in this command, and that node may be too small for the other children.
        // So schedule another try to move them all, which runs once that child has its node.
        let runs = |by: &Path| {
            self.cluster
                .walk(by)
                .iter()
                .any(|path| self.cluster.run(path).is_some())
        };
        let to_begin: Vec<Path> = waiting.into_iter().filter(|by| !runs(by)).collect();
        self.agenda.add_each(FollowUp::GatherAfterAssignment, to_begin);
        for by in apart {
            if !is_apart(&self.cluster, &by) {
                self.cluster.records().placement.note_together(&by);
                self.reindex(&by);
            }
        }
    }

    /// Of the colocated supervisors whose children were spread over several nodes, returns those that are worth
    /// checking again: their children may be on one node by now, or one node may have enough free slots for all.
    fn apart_that_may_fit(&mut self) -> Vec<Path> {
        if self.cluster.placement.apart().is_empty() || !self.cluster.follows(INDEXED_PLACEMENT) {
            return self.cluster.placement.apart().iter().cloned().collect();
        }
        self.update_index();
        let mut pass = self.cluster.index.apart.pass(&self.cluster);
        std::iter::from_fn(|| pass.next(&self.cluster)).collect()
    }

    fn gather(&mut self, by: &Path) {
        if let Some((node, session)) = ColocatedSet::of(&self.cluster, by).and_then(|whole| whole.destination()) {
            self.move_colocated(by, &node, session);
        }
    }

    /// Moves a child that was given back and its colocated siblings to a node that is not avoided, if one can take them
    /// all. Otherwise the siblings would tie the child to the node that cannot start it.
    pub(super) fn move_to_healthy_node(&mut self, path: &Path) {
        let Some(by) = colocated_by(&self.cluster, path) else {
            return;
        };
        if !is_to_run(&self.cluster, path) {
            return;
        }
        let whole = ColocatedSet::even_if_none_runs(&self.cluster, &by);
        if let Some((node, session)) = whole.and_then(|whole| whole.healthy_destination()) {
            self.move_colocated(&by, &node, session);
        }
    }

    /// Reserves slots on a node for all children below the colocated supervisor `by`, and stops their runs elsewhere.
    fn move_colocated(&mut self, by: &Path, node: &NodeName, session: SessionId) {
        let Some(whole) = ColocatedSet::even_if_none_runs(&self.cluster, by) else {
            return;
        };
        let is_there = |run: &Run| run.node == *node && run.session == session;
        let leaving: Vec<Path> = whole
            .running
            .iter()
            .filter(|(_, run)| !is_there(run))
            .map(|(path, _)| path.clone())
            .collect();
        let along = taken_along(&self.cluster, leaving.iter());
        let needs_room = |path: &Path| {
            let starts = is_to_run(&self.cluster, path) || along.contains(path);
            starts && !self.cluster.run(path).is_some_and(is_there)
        };
        let needing: Vec<Path> = whole
            .needing
            .iter()
            .map(|(path, _)| path)
            .filter(|path| needs_room(path))
            .cloned()
            .collect();
        let waits_in_turn = needing
            .iter()
            .filter(|path| !leaving.is_empty() && is_placed_in_turn(&self.cluster, path));
        let waits_in_turn: Vec<Path> = waits_in_turn.cloned().collect();
        for path in &needing {
            self.reserve(path, node.clone(), session);
        }
        self.evict_all(leaving, StopReason::Move);
        for path in &waits_in_turn {
            // Take this group member out of the placement queue. An earlier member of its group may just have been
            // stopped to move, and this one must not start before the earlier one is ready again.
            self.stand_down(path);
        }
        // The children that waited have reservations now, and can be placed.
        self.agenda.add(FollowUp::OfferFreeSlots);
    }

    /// The outermost group comes first, so that no nested group stops a member while the workers above it finish.
    fn evict_all(&mut self, mut leaving: Vec<Path>, reason: StopReason) {
        if self.cluster.follows(FINISH_BEFORE_STOP) {
            leaving.sort_by_key(Path::depth);
        }
        for path in &leaving {
            self.evict(path, reason);
        }
    }

    /// Stops a run that must leave its node because of a shutdown, a drain or colocation. If the run belongs to a
    /// group, the group restarts and stops its members in order.
    pub fn evict(&mut self, path: &Path, reason: StopReason) {
        self.order_eviction(path, reason);
        if reason == StopReason::Shutdown {
            self.end_wait_of(path);
        }
    }

    fn order_eviction(&mut self, path: &Path, reason: StopReason) {
        // Nothing is left to do if the run is stopping already, or if a group restart will stop it.
        if self.cluster.run(path).is_none_or(|run| run.stopping.is_some()) || is_taken_down_with(&self.cluster, path) {
            return;
        }
        // The end of a temporary child does not restart its group.
        let is_temporary = self.member(path).restart == Restart::Temporary;
        match path
            .parent()
            .filter(|parent| !is_temporary && is_group(&self.cluster, parent) && self.supervisor(parent).is_up())
        {
            Some(group) => self.move_group(&group, path, reason),
            None if reason == StopReason::Shutdown => self.stop_run(path, reason),
            None => self.stop_run_as_planned(path, reason),
        }
    }
}

/// The children that one move off a drained node involves.
pub(crate) struct MovePlan {
    /// The paths of the runs that are stopped together to leave their drained nodes.
    pub leaving: BTreeSet<Path>,
    /// The processes for which the move must reserve slots on other nodes before it stops any run. These are the
    /// processes in `leaving`, except temporary ones. They also include the colocated siblings and fellow group members
    /// of those, unless they already run or have a reservation on a node that is up and not drained.
    pub needing: Vec<Path>,
    /// The temporary children that have not started yet and would start again after the move. The move checks that they
    /// fit on other nodes too, but keeps no reservation for them.
    pub unstarted: Vec<Path>,
}

/// Plans the move of the run at `path` off a drained node. Another run on a drained node joins the move if it is
/// colocated with a moving run or restarts with one. The plan also lists the children that need a reservation.
pub(crate) fn moving_with(cluster: &Cluster, path: &Path) -> MovePlan {
    let mut leaving = BTreeSet::new();
    let mut needing = BTreeSet::new();
    // These sets record what has been visited, so that each colocated supervisor and each group is walked only once.
    let mut together = BTreeSet::new();
    let mut taken_along = BTreeSet::new();
    let mut joining = vec![path.clone()];
    while let Some(path) = joining.pop() {
        if !leaving.insert(path.clone()) {
            continue;
        }
        if is_temporary(cluster, &path) {
            // A temporary child never restarts, so no other child moves with it.
            continue;
        }
        needing.insert(path.clone());
        if let Some(by) = colocated_by(cluster, &path).filter(|by| together.insert(by.clone())) {
            let (leave, stay): (Vec<Path>, Vec<Path>) = cluster
                .walk(&by)
                .into_iter()
                .partition(|below| is_to_leave(cluster, below));
            // Queue the colocated runs that must leave too. `joining` is a stack, so push them in reverse to visit them
            // in start order. That saves work: the search for the members that restart with an early member of a group
            // also finds the later members, so it need not be repeated for those.
            joining.extend(leave.into_iter().rev());
            let starts = |below: &Path| is_to_run(cluster, below) && !has_its_last_run(cluster, below);
            needing.extend(
                stay.into_iter()
                    .filter(|below| starts(below) && !stays_or_has_reservation(cluster, below)),
            );
        }
        if taken_along.contains(&path) {
            // An earlier search has found that this member restarts with another member of its group. That search has
            // also found all processes that restart with this member, so do not search again.
            continue;
        }
        for with in restarting_with(cluster, &path) {
            if !stays_or_has_reservation(cluster, &with) {
                if is_to_leave(cluster, &with) {
                    joining.push(with.clone());
                }
                needing.insert(with.clone());
            }
            taken_along.insert(with);
        }
    }
    let mut unstarted = unstarted_temporaries(cluster, &leaving);
    // If colocated children move, check that the temporary ones which have not started yet fit on another node too,
    // even if they are in no group. Otherwise such a child could start on the drained node, and its colocated siblings
    // would have to follow it back there.
    if cluster.follows(DRAIN_UNSTARTED_COLOCATED) && !together.is_empty() {
        unstarted.extend(
            leaving
                .iter()
                .filter(|path| is_unstarted_temporary(cluster, path))
                .cloned(),
        );
        unstarted.sort();
        unstarted.dedup();
    }
    // A temporary child in `needing` starts again with its supervisor in any case, so it must keep its reservation.
    if cluster.follows(RESTARTING_TEMPORARY_KEEPS_SLOTS) {
        unstarted.retain(|path| !needing.contains(path));
    }
    MovePlan {
        unstarted,
        leaving,
        needing: needing.into_iter().collect(),
    }
}

/// Finds the temporary members that have not started yet, and that would be stopped if the groups of the `leaving` runs
/// restarted. Such a member starts again with its group, so it must fit on another node too. Otherwise the group would
/// return to the drained node and be stopped again, over and over.
fn unstarted_temporaries(cluster: &Cluster, leaving: &BTreeSet<Path>) -> Vec<Path> {
    if !cluster.follows(DRAIN_UNSTARTED_MEMBERS) {
        return Vec::new();
    }
    let mut first_taken: BTreeMap<Path, usize> = BTreeMap::new();
    for path in leaving.iter().filter(|path| !is_temporary(cluster, path)) {
        let Some(parent) = path.parent() else { continue };
        let Some(group) = cluster.supervisor(&parent).filter(|above| above.strategy.is_group()) else {
            continue;
        };
        let Some(position) = group.children.position(path.name()) else {
            continue;
        };
        let first = *group.strategy.restarts_with(position).start();
        first_taken
            .entry(parent)
            .and_modify(|known| *known = first.min(*known))
            .or_insert(first);
    }
    let mut found = Vec::new();
    for (parent, first) in first_taken {
        let Some(group) = cluster.supervisor(&parent) else {
            continue;
        };
        let members = group.children.range(first..=usize::MAX).map(|id| parent.child(id));
        found.extend(members.filter(|member| is_unstarted_temporary(cluster, member)));
    }
    found
}

/// Whether a temporary child is assigned to a drained node, and has not started there.
fn is_unstarted_temporary(cluster: &Cluster, path: &Path) -> bool {
    let is_unstarted = |run: &Run| run.stage == Stage::Assigned && is_drained(cluster, &run.node);
    cluster.run(path).is_some_and(is_unstarted) && is_temporary(cluster, path) && goes_on(cluster, path)
}

/// Whether moving this member of a `rest_for_one` group off a drained node needs more slots than the cluster has free.
/// The later members restart with it, so the slots of those on drained nodes count too. `known` caches, for each group,
/// the position of the last member that cannot move for this reason.
fn takes_too_many_along(cluster: &Cluster, path: &Path, known: &mut BTreeMap<Path, Option<usize>>) -> bool {
    let Some(group) = path.parent() else {
        return false;
    };
    if colocated_by(cluster, path).is_some() {
        return false;
    }
    let Some(supervisor) = cluster
        .supervisor(&group)
        .filter(|above| above.strategy == Strategy::RestForOne)
    else {
        return false;
    };
    let last = known.entry(group).or_insert_with_key(|group| {
        let mut needed = 0;
        let room = open_nodes(cluster).map(|(_, node)| free(node)).sum();
        let last = supervisor
            .children
            .iter()
            .rev()
            .map(|id| group.child(id))
            .find(|member| {
                let moves = is_to_leave(cluster, member)
                    && !is_temporary(cluster, member)
                    && !stays_or_has_reservation(cluster, member);
                if moves && let Some(process) = cluster.process(member) {
                    needed += u64::from(process.spec.slots);
                }
                needed > room
            });
        supervisor.children.position(last?.name())
    });
    supervisor.children.position(path.name()) <= *last
}

/// Whether a child runs on a drained node, and neither it nor a supervisor above it is being stopped.
fn is_to_leave(cluster: &Cluster, path: &Path) -> bool {
    let run = cluster.run(path).filter(|run| run.stopping.is_none());
    run.and_then(|run| cluster.nodes.get(&run.node))
        .is_some_and(|node| node.drained)
        && goes_on(cluster, path)
}

/// Whether a process needs no new reservation, because it runs or has one on a node that is up and not drained.
fn stays_or_has_reservation(cluster: &Cluster, path: &Path) -> bool {
    let Some(process) = cluster.process(path) else {
        return true;
    };
    let takes_work = |node, session| {
        cluster
            .nodes
            .get(node)
            .is_some_and(|node| !node.drained && node.current == Some(session))
    };
    let place = process
        .reservation
        .as_ref()
        .is_some_and(|place| takes_work(&place.node, place.session));
    place || cluster.run(path).is_some_and(|run| takes_work(&run.node, run.session))
}

/// Whether a run is reachable and has not been asked to stop. Only such a run may begin a move. An unreachable run
/// cannot be stopped until its node is back, so the slots reserved for its move would lie unused.
fn is_staying(cluster: &Cluster, run: &Run) -> bool {
    run.stopping.is_none() && !cluster.is_unreachable(run)
}

/// The drained nodes that the processes below the supervisor `group` cannot leave yet. A node is listed if such a
/// process keeps running there, or has slots reserved there for its restart.
///
/// Temporary processes are ignored. They never move, but are stopped once the other processes have left their node.
fn left_of(cluster: &Cluster, group: &Path) -> BTreeSet<NodeName> {
    let below = cluster.walk(group);
    let lasting = below
        .iter()
        .filter(|path| !is_temporary(cluster, path) && !is_held_or_removed(cluster, path));
    let may_restart_there = |run: &Run| returns(run.stopping) || run.stopping == Some(StopReason::Supervisor);
    let stays_on = |path: &Path| {
        let process = cluster.process(path)?;
        let (node, session) = match (&process.reservation, &process.phase) {
            (Some(place), _) => (&place.node, place.session),
            (None, ProcessPhase::Assigned(run)) if may_restart_there(run) => (&run.node, run.session),
            (None, _) => return None,
        };
        let known = cluster.nodes.get(node)?;
        let is_there = known.current == Some(session) || cluster.follows(OLD_SESSION_HOLDS_TEMPORARY);
        (known.drained && is_there).then(|| node.clone())
    };
    lasting.filter_map(stays_on).collect()
}

/// Whether a member is the next to start in its starting group, has no delay left, and waits only for a node.
fn is_placed_in_turn(cluster: &Cluster, path: &Path) -> bool {
    let above = path.parent().and_then(|parent| cluster.supervisor(&parent));
    let is_due = cluster
        .pending_at(path)
        .is_some_and(|pending| pending.not_before <= cluster.head.now);
    is_due && above.and_then(Supervisor::group) == Some(&Group::Starting)
}
