//! What stays together and has no room where it is: it moves as one, to a node that can take all of it.
//!
//! That is so where a member is new, needs more or another label, or starts again and its room was taken meanwhile; and where a new
//! spec asks for the first time that all be on one node. As in a drain, all have their places before the first is asked to stop, and
//! nobody pays. Nothing that would not start again is ended for it: a temporary child that runs there is waited for.

use std::collections::BTreeSet;

use pando_protocol::ids::{NodeName, Path, SessionId};

use crate::nodes::drain::goes_on;
use crate::placement::choice::{free, lacking_labels, rank};
use crate::placement::colocation::{colocated_by, has_its_last_run, is_to_run};
use crate::state::change::Change;
use crate::state::cluster::{Cluster, Group, Node, Process, Run, StopReason, Supervisor};
use crate::tree::strategies::{is_taken_down_with, restarting_with};
use crate::versions::RULES_3;

impl Change<'_> {
    /// Moves what waits for its sake, or is apart, and can go to one node. Called after each look for places.
    pub fn go_on_gathering(&mut self) {
        let waiting = std::mem::take(&mut self.to_gather);
        let apart = self.apart_with_room();
        for by in waiting.iter().chain(&apart) {
            self.gather(by);
        }
        // The first of it may be placed later in this change, where the others have no room beside it.
        let runs = |by: &Path| self.cluster.walk(by).iter().any(|path| self.cluster.run(path).is_some());
        let to_begin: Vec<Path> = waiting.into_iter().filter(|by| !runs(by)).collect();
        self.to_gather_later.extend(to_begin);
        for by in apart {
            if !is_apart(self.cluster, &by) {
                self.cluster.apart.remove(&by);
                self.reindex(&by);
            }
        }
    }

    /// The supervisors that were apart and may now be together, or have room to be.
    fn apart_with_room(&mut self) -> Vec<Path> {
        if self.cluster.apart.is_empty() || !self.cluster.follows(RULES_3) {
            return self.cluster.apart.iter().cloned().collect();
        }
        self.update_index();
        let mut pass = self.cluster.index.apart.pass(self.cluster);
        std::iter::from_fn(|| pass.next(self.cluster)).collect()
    }

    /// Notes what a new spec wants on one node and is not: it moves as soon as one can take all of it.
    pub fn note_apart(&mut self, root: &Path) {
        for by in self.cluster.walk(root) {
            if is_apart(self.cluster, &by) {
                self.reindex(&by);
                self.cluster.apart.insert(by);
            }
        }
    }

    fn gather(&mut self, by: &Path) {
        let Some(whole) = Whole::of(self.cluster, by) else { return };
        let Some((node, session)) = whole.destination() else { return };
        let is_there = |run: &Run| run.node == node && run.session == session;
        let leaving: Vec<Path> =
            whole.running.iter().filter(|(_, run)| !is_there(run)).map(|(path, _)| path.clone()).collect();
        let along = taken_along(self.cluster, leaving.iter());
        let needs_room = |path: &Path| {
            let starts = is_to_run(self.cluster, path) || along.contains(path);
            starts && !self.cluster.run(path).is_some_and(is_there)
        };
        let needing: Vec<Path> =
            whole.needing.iter().map(|(path, _)| path).filter(|path| needs_room(path)).cloned().collect();
        let waits_in_turn: Vec<Path> =
            needing.iter().filter(|path| is_placed_in_turn(self.cluster, path)).cloned().collect();
        for path in &needing {
            self.keep_place(path, node.clone(), session);
        }
        for path in &leaving {
            self.take_away(path, StopReason::Move);
        }
        for path in &waits_in_turn {
            self.stand_down(path); // What starts before it may just have been asked to move.
        }
        self.room_changed = true; // What waited has a place now.
    }
}

/// All that a supervisor keeps together, as far as it runs or is to run.
pub(crate) struct Whole<'a> {
    cluster: &'a Cluster,
    by: Path,
    running: Vec<(Path, &'a Run)>,
    /// The processes that need room where it goes: also those that had ended, and start again with their group.
    needing: Vec<(Path, &'a Process)>,
    /// What has to end first, in words.
    awaits: Option<String>,
}

impl<'a> Whole<'a> {
    /// `None` where nothing of it runs, or it is to stop: then nothing has to move.
    pub fn of(cluster: &'a Cluster, by: &Path) -> Option<Self> {
        if !goes_on(cluster, by) || is_taken_down_with(cluster, by) {
            return None;
        }
        let all = cluster.walk(by);
        let is_restarting = |path: &&Path| cluster.supervisor(path).is_some_and(|group| !group.taken_down().is_empty());
        let restarting =
            all.iter().find(is_restarting).map(|group| format!("{group} has stopped what restarts with it"));
        let below: Vec<Path> = all.into_iter().filter(|path| cluster.process(path).is_some()).collect();
        let running: Vec<(Path, &Run)> =
            below.iter().filter_map(|path| Some((path.clone(), cluster.run(path)?))).collect();
        if running.is_empty() {
            return None;
        }
        let starts = |path: &Path| is_to_run(cluster, path) && !has_its_last_run(cluster, path);
        let mut needing: BTreeSet<Path> = below.into_iter().filter(starts).collect();
        needing.extend(taken_along(cluster, running.iter().map(|(path, _)| path)));
        let process = |path: Path| cluster.process(&path).map(|process| (path, process));
        let needing = needing.into_iter().filter_map(process).collect();
        let awaits = restarting.or_else(|| running.iter().find_map(|(path, run)| what_is_awaited(cluster, path, run)));
        Some(Self { cluster, by: by.clone(), running, needing, awaits })
    }

    /// Where all of it goes; `None` where it is all there, or no node can take it now.
    fn destination(&self) -> Option<(NodeName, SessionId)> {
        if self.awaits.is_some() {
            return None;
        }
        let all: Vec<&Process> = self.needing.iter().map(|(_, process)| *process).collect();
        let nodes = self.cluster.nodes.iter().filter(|(name, node)| self.obstacle(name, node).is_none());
        let staying = |name: &NodeName| self.running.iter().filter(|(_, run)| run.node == *name).count();
        let best = nodes
            .min_by_key(|(name, node)| (std::cmp::Reverse(staying(name)), rank(self.cluster, name, node, &all, 0)));
        let (name, node) = best.filter(|(name, _)| staying(name) < self.running.len())?;
        Some((name.clone(), node.current?))
    }

    /// Why a node cannot take all of it; `None` where it can.
    pub fn obstacle(&self, name: &NodeName, node: &Node) -> Option<String> {
        let by = &self.by;
        let Some(session) = node.current.filter(|_| !node.drained) else { return Some("takes no work".into()) };
        if let Some(lacks) = self.needing.iter().find_map(|(_, process)| lacking_labels(node, &process.spec)) {
            return Some(format!("{lacks}, which {by} needs as a whole"));
        }
        let is_there =
            |path: &Path| self.cluster.run(path).is_some_and(|run| run.node == *name && run.session == session);
        let (staying, coming): (Vec<_>, Vec<_>) = self.needing.iter().partition(|(path, _)| is_there(path));
        let slots =
            |all: &[&(Path, &Process)]| all.iter().map(|(_, process)| u64::from(process.spec.slots)).sum::<u64>();
        let kept = coming.iter().filter_map(|(_, process)| process.place.as_ref()).filter(|place| place.node == *name);
        let free = free(node) + kept.map(|place| u64::from(place.slots)).sum::<u64>();
        if slots(&coming) > free {
            let (needed, free) = (slots(&coming) + slots(&staying), free + slots(&staying));
            return Some(format!("has {free} of {} slots free, {by} needs {needed} as a whole", node.slots));
        }
        None
    }

    /// What has to end before all of it can move.
    pub fn awaits(&self) -> Option<&str> {
        self.awaits.as_deref()
    }
}

/// Whether a member has its turn in a group that starts, and waits for nothing but a place.
fn is_placed_in_turn(cluster: &Cluster, path: &Path) -> bool {
    let above = path.parent().and_then(|parent| cluster.supervisor(&parent));
    let is_due = cluster.pending_at(path).is_some_and(|pending| pending.not_before <= cluster.head.now);
    is_due && above.and_then(Supervisor::group) == Some(&Group::Starting)
}

/// What starts again with these, which are in start order: of a group the first takes along what the later ones do.
fn taken_along<'p>(cluster: &Cluster, ending: impl Iterator<Item = &'p Path>) -> BTreeSet<Path> {
    let mut groups = BTreeSet::new();
    let first = ending.filter(|path| groups.insert(path.parent()));
    first.flat_map(|path| restarting_with(cluster, path)).collect()
}

fn what_is_awaited(cluster: &Cluster, path: &Path, run: &Run) -> Option<String> {
    if run.stopping.is_some() {
        Some(format!("{path} has stopped"))
    } else if cluster.is_unreachable(run) {
        Some(format!("{} is back, where {path} may run", run.node))
    } else if has_its_last_run(cluster, path) {
        Some(format!("{path} has ended, which is temporary and would not start again (`pando stop {path}` ends it)"))
    } else {
        None
    }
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

/// What those that are to be on one node, and are not, wait for; `None` where there are no such.
pub(crate) fn what_gathering_waits_for(cluster: &Cluster, by: &Path) -> Option<String> {
    const SHOWN: usize = 5;
    let whole = Whole::of(cluster, by).filter(|_| cluster.apart.contains(by))?;
    if let Some(awaits) = whole.awaits() {
        return Some(format!("all of it to be on one node, once {awaits}"));
    }
    let lacks = cluster
        .nodes
        .iter()
        .take(SHOWN)
        .filter_map(|(name, node)| Some(format!("{name} {}", whole.obstacle(name, node)?)));
    Some(format!(
        "a node that can take all of it, since it is to stay together: {}",
        lacks.collect::<Vec<_>>().join(", ")
    ))
}
