//! Implements the commands `node drain`, `node undrain` and `node remove`. The children are moved in `moves.rs`.

use std::collections::BTreeSet;

use pando_protocol::cause::CauseClass;
use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::message::{Difference, DifferenceKind};
use pando_protocol::rejection::Rejection;

use crate::command::EventKind;
use crate::nodes::unproven::unproven_sessions;
use crate::placement::fit::lacking_labels;
use crate::placement::pinned::{Pins, node_of_exec};
use crate::state::agenda::FollowUp;
use crate::state::cluster::{Cluster, Node, Process, ProcessPhase, Run, RunPlan, Stage, StopReason, SupervisorPhase};
use crate::state::queries::{is_held_or_removed, is_startable, is_to_run, runs_on};
use crate::state::text::quantity;
use crate::state::transition::Transition;
use crate::versions::{DRAIN_REVIEWS_SPARES, PINNED_CHILDREN_STAY};

impl Transition<'_> {
    /// Marks a node as drained, so that it gets no more work and its children move away. Returns the children whose
    /// move is not finished: they run on the node, have a reservation there, or have left it and are not ready again.
    /// Repeating the command only returns the current list.
    pub fn drain(&mut self, name: &NodeName) -> Result<Vec<Difference>, Rejection> {
        let known = known_node(&self.cluster, name)?;
        let was_drained = known.drained;
        let mut moves: BTreeSet<Path> = runs_on(known).into_iter().collect();
        let reserved = known.sessions.values().flat_map(|session| &session.reserved);
        moves.extend(
            reserved
                .filter(|path| !is_held_or_removed(&self.cluster, path))
                .cloned(),
        );
        // A job finishes where it runs, and a child with `count = "every_node"` is removed, so neither moves.
        let stays = |process: &Process| process.spec.job.is_some() || process.spec.on_every_node;
        moves.retain(|path| !self.cluster.process(path).is_some_and(stays));
        let execs = Vec::from_iter(
            moves
                .iter()
                .filter(|path| node_of_exec(&self.cluster, path).is_some())
                .cloned(),
        );
        if !was_drained {
            self.reindex_runs(runs_on(known));
            // Slots that are reserved for children on this node stay reserved, but are now used only if no other node
            // has room.
            self.node(name).drained = true;
            self.expect_no_return(name);
            if !self.cluster.index.turns.spares().is_empty() && self.cluster.follows(DRAIN_REVIEWS_SPARES) {
                self.agenda.add_each(FollowUp::OfferTurn, moves.iter().cloned());
            }
            let text = format!(
                "{name} is drained: {} to move to other nodes",
                quantity(&self.cluster, moves.len(), "[child is|children are]")
            );
            self.event(EventKind::NodeDrained, None, Some(name), text);
            // A forgotten shell must not hold the drain up. Only a command that begins from now on may finish.
            for task in &execs {
                self.evict(task, StopReason::Drain);
            }
        }
        let ran = self
            .cluster
            .members
            .iter()
            .filter(|(_, member)| !member.history.is_empty())
            .map(|(path, _)| path);
        let paths = ran.filter(|path| is_missed_since_it_left(&self.cluster, path, name));
        let cluster = &*self.cluster;
        let mut pins = Pins::default();
        let pinned_stay = cluster.follows(PINNED_CHILDREN_STAY);
        moves.extend(
            paths
                .filter(|path| !pinned_stay || !pins.is_pinned(cluster, path, name))
                .cloned(),
        );
        let difference = |path| Difference::new(path, DifferenceKind::Moved);
        Ok(moves.into_iter().map(difference).collect())
    }

    /// Ends the drain of a node and forgets its penalty, so that it gets work again.
    pub fn undrain(&mut self, name: &NodeName) -> Result<Vec<Difference>, Rejection> {
        if known_node(&self.cluster, name)?.penalty.is_some() {
            self.node(name).penalty = None;
        }
        let known = known_node(&self.cluster, name)?;
        if known.drained {
            let runs = runs_on(known);
            // Children that must run together on one node may be able to use this node again. So mark the runs on this
            // node as changed, which makes placement update its queues of waiting children. That is needed only if some
            // children wait for a node, or should share a node and do not yet.
            if !self.cluster.placement.waiting().is_empty() || !self.cluster.placement.apart().is_empty() {
                self.reindex_runs(runs.clone());
            }
            let was_to_leave = |run: &Run| run.plan.as_ref().is_some_and(|plan| plan.wish.is_none());
            let planned = runs
                .into_iter()
                .filter(|path| self.cluster.run(path).is_some_and(was_to_leave));
            for path in Vec::from_iter(planned) {
                self.edit_plan(&path, |plan| *plan = RunPlan::default());
            }
            self.node(name).drained = false;
            // Pools may have started extra workers to cover the moves that are now cancelled. Let them check whether
            // they still need those.
            self.agenda
                .add_each(FollowUp::OfferTurn, self.cluster.index.turns.spares().iter().cloned());
            self.reindex_drained();
            self.event(
                EventKind::NodeUndrained,
                None,
                Some(name),
                format!("{name} takes work again"),
            );
            self.agenda.add(FollowUp::OfferFreeSlots);
        }
        Ok(Vec::new())
    }

    /// Forgets a node that is gone for good.
    pub fn remove_node(&mut self, name: &NodeName) -> Result<Vec<Difference>, Rejection> {
        let known = known_node(&self.cluster, name)?;
        if !known.sessions.is_empty() {
            let why = match (known.current, runs_on(known).len()) {
                (Some(_), 0) => format!("is up: stop its process first, and then remove {name}"),
                (None, count) if known.is_unreachable() => format!(
                    "is silent, and {} kept may run there: they go on when it is back; only where you \
                     know that its machine is gone, `pando node remove {name} --dead` starts them elsewhere",
                    quantity(&self.cluster, count, "[child that is|children that are]")
                ),
                (_, count) => format!(
                    "is not known to be gone, and {} as running there: `pando node drain {name}` moves \
                     them, stopping its process ends its session, and the lease of one that is silent runs out by itself",
                    quantity(&self.cluster, count, "[child counts|children count]")
                ),
            };
            return Err(Rejection::WrongNodeState {
                node: name.clone(),
                why,
            });
        }
        self.expect_no_return(name);
        self.give_up_folders_on(name);
        self.forget_node(name);
        self.event(
            EventKind::NodeRemoved,
            None,
            Some(name),
            format!("{name} was removed by an operator"),
        );
        Ok(Vec::new())
    }

    /// Forgets a node whose machine is gone, as an operator has confirmed. Its unreachable runs count as ended, and
    /// their children start elsewhere.
    ///
    /// A node that has restarted without proof stays, and only its earlier runs end. It may be the only voter, which
    /// nobody could remove while it is stopped. The result lists the children only in this case.
    pub fn remove_dead_node(&mut self, name: &NodeName) -> Result<Vec<Difference>, Rejection> {
        let known = known_node(&self.cluster, name)?;
        let unproven = unproven_sessions(&self.cluster, name, known);
        if known.current.is_some() && !unproven.is_empty() {
            return Ok(self.end_unproven(name, &unproven));
        }
        if known.leases() > 0 {
            let why = match known.current {
                Some(_) => format!("is up: stop its process first, and then remove {name}"),
                None => "may hold a lease that has not run out: wait until `pando node ls` shows it as down or unreachable, \
                         and then say it again"
                    .to_owned(),
            };
            return Err(Rejection::WrongNodeState {
                node: name.clone(),
                why,
            });
        }
        let sessions: Vec<SessionId> = known.sessions.keys().copied().collect();
        for session in sessions {
            self.end_session(name, session, "an operator says that its machine is gone");
        }
        // Ending a large session is normally spread over several commands. Finish it now, because the node is about to
        // be forgotten, and no run may refer to it then.
        while let Some(teardown) = self.cluster.teardowns.iter().find(|teardown| teardown.node == *name) {
            self.continue_teardown(teardown.clone());
        }
        self.expect_no_return(name);
        self.give_up_folders_on(name);
        self.forget_node(name);
        self.event(
            EventKind::NodeRemoved,
            None,
            Some(name),
            format!("{name} was removed by an operator, as dead"),
        );
        Ok(Vec::new())
    }
}

/// Whether a drain must still wait for this child, because it has left the node and is not ready again. A child does
/// not count if it was lost with the node, or if it waits for labels or slots that this node could not offer either.
fn is_missed_since_it_left(cluster: &Cluster, path: &Path, name: &NodeName) -> bool {
    let (Some(member), Some(process)) = (cluster.member(path), cluster.process(path)) else {
        return false;
    };
    let could_run_there = || {
        cluster
            .nodes
            .get(name)
            .is_some_and(|node| lacking_labels(name, node, process).is_none() && process.spec.slots <= node.slots)
    };
    let is_missing = match &process.phase {
        ProcessPhase::Pending(_) => could_run_there(),
        ProcessPhase::Down(_) => is_startable(cluster, path) && could_run_there(),
        ProcessPhase::Assigned(run) => run.node != *name && !matches!(run.stage, Stage::Ready { .. }),
    };
    if !is_missing || process.spec.job.is_some() || !is_to_start(cluster, path) {
        return false;
    }
    // Find the child's latest run by its incarnation number. The last history entry may be about an older run, because
    // old versions add a second entry for a worker's crash once they have decided who is to blame.
    let endings = member.history.iter().filter_map(|entry| entry.cause.innermost());
    let last = endings.max_by_key(|ending| ending.incarnation);
    last.is_some_and(|last| last.node.as_ref() == Some(name) && last.class != CauseClass::NodeLost)
}

/// Whether a child runs, or will start without an operator's help. That includes a child that waits for its group or
/// its supervisor to restart.
fn is_to_start(cluster: &Cluster, path: &Path) -> bool {
    let root = cluster.supervisor(&Path::root(&path.tree()));
    is_to_run(cluster, path) && root.is_some_and(|root| !matches!(root.phase, SupervisorPhase::Failed(_)))
}

fn known_node<'a>(cluster: &'a Cluster, name: &NodeName) -> Result<&'a Node, Rejection> {
    cluster
        .nodes
        .get(name)
        .map(AsRef::as_ref)
        .ok_or_else(|| Rejection::NoSuchNode(name.clone()))
}
