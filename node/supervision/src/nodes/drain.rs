//! How a node is emptied: when it goes (SIGTERM), and when an operator drains it.
//!
//! One that goes stops what it runs, the last started of each tree first, and that starts elsewhere afterwards. One that is
//! drained stays: what runs there moves as other nodes have room, and a move is written down with its place kept before the old
//! run is asked to end. So a drain that is given up half-way leaves one copy of everything.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_protocol::cause::CauseClass;
use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::message::{Difference, DifferenceKind};
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::{Restart, Strategy};

use crate::command::EventKind;
use crate::endings::exits::is_held_or_removed;
use crate::placement::choice::{choose, free, lacking_labels, nodes_that_fit, nothing_fits};
use crate::placement::colocation::{colocated_by, colocation, has_its_last_run, is_to_run, returns};
use crate::placement::reservations::{has_place, keeps_way_back};
use crate::placement::waiting::{Reasons, cooldown};
use crate::state::change::Change;
use crate::state::cluster::{Cluster, Node, ProcessPhase, Run, Stage, StopReason, Supervisor, SupervisorPhase};
use crate::state::index::{Sought, Turn, open_nodes};
use crate::state::steps::{CHILD, NEXT_STEP, is_large};
use crate::state::subtree::upwards;
use crate::tree::stopping::going_down;
use crate::tree::strategies::{is_group, is_startable, is_taken_down_with, restarting_with};
use crate::versions::RULES_3;

impl Change<'_> {
    /// A run has to end because its node goes or is drained, or has no room for all that it stays together with: alone, or with the group that it belongs to, in that one's order.
    pub fn take_away(&mut self, path: &Path, reason: StopReason) {
        // What is being stopped already, or by its group in its turn, needs no further word.
        if self.cluster.run(path).is_none_or(|run| run.stopping.is_some()) || is_taken_down_with(self.cluster, path) {
            return;
        }
        let is_temporary = self.member(path).restart == Restart::Temporary; // Its end restarts nothing.
        match path
            .parent()
            .filter(|parent| !is_temporary && is_group(self.cluster, parent) && self.supervisor(parent).is_up())
        {
            Some(group) => self.restart_group_for(&group, path, "has to leave its node", Duration::ZERO, false),
            None => self.stop_run(path, reason),
        }
    }

    /// Gives a node no more work and moves what runs there. Lists what is to move, what has its next run there for lack of another
    /// place, and what has left and is not ready again: the same when it is said again.
    pub fn drain(&mut self, name: &NodeName) -> Result<Vec<Difference>, Rejection> {
        let known = known_node(self.cluster, name)?;
        let was_drained = known.drained;
        let mut moves: BTreeSet<Path> = runs_on(known).into_iter().collect();
        let reserved = known.sessions.values().flat_map(|session| &session.kept);
        moves.extend(reserved.filter(|path| !is_held_or_removed(self.cluster, path)).cloned());
        if !was_drained {
            self.unindexed.extend(runs_on(known));
            self.node(name).drained = true; // Places that are kept there are ways back from here on.
            let text = format!("{name} is drained: {} children are to move to other nodes", moves.len());
            self.event(EventKind::NodeDrained, None, Some(name), text);
        }
        let ran = self.cluster.members.iter().filter(|(_, member)| !member.history.is_empty()).map(|(path, _)| path);
        let paths = ran.filter(|path| is_missed_since_it_left(self.cluster, path, name));
        moves.extend(paths.cloned());
        let difference = |path| Difference::new(path, DifferenceKind::Moved);
        Ok(moves.into_iter().map(difference).collect())
    }

    /// Gives a drained node work again.
    pub fn undrain(&mut self, name: &NodeName) -> Result<Vec<Difference>, Rejection> {
        if known_node(self.cluster, name)?.drained {
            self.node(name).drained = false;
            self.unindexed.extend(runs_on(known_node(self.cluster, name)?));
            self.event(EventKind::NodeUndrained, None, Some(name), format!("{name} takes work again"));
            self.room_changed = true;
        }
        Ok(Vec::new())
    }

    /// Forgets a node that is gone for good.
    pub fn remove_node(&mut self, name: &NodeName) -> Result<Vec<Difference>, Rejection> {
        let known = known_node(self.cluster, name)?;
        if !known.sessions.is_empty() {
            let why = match (known.current, runs_on(known).len()) {
                (Some(_), 0) => format!("is up: stop its process first, and then remove {name}"),
                (None, count) if known.is_unreachable() => format!(
                    "is silent, and {count} children that are kept may run there: they go on when it is back; only where you \
                     know that its machine is gone, `pando node remove {name} --dead` starts them elsewhere"
                ),
                (_, count) => format!(
                    "is not known to be gone, and {count} children count as running there: `pando node drain {name}` moves \
                     them, stopping its process ends its session, and the lease of one that is silent runs out by itself"
                ),
            };
            return Err(Rejection::WrongNodeState { node: name.clone(), why });
        }
        self.counted.void();
        self.cluster.nodes.remove(name);
        self.event(EventKind::NodeRemoved, None, Some(name), format!("{name} was removed by an operator"));
        Ok(Vec::new())
    }

    /// Forgets a node whose machine is gone, by the oath of an operator: what was kept there has ended, and starts elsewhere.
    pub fn remove_dead_node(&mut self, name: &NodeName) -> Result<Vec<Difference>, Rejection> {
        let known = known_node(self.cluster, name)?;
        if known.leases() > 0 {
            let why = match known.current {
                Some(_) => format!("is up: stop its process first, and then remove {name}"),
                None => "may hold a lease that has not run out: wait until `pando node ls` shows it as down or unreachable, \
                         and then say it again"
                    .to_owned(),
            };
            return Err(Rejection::WrongNodeState { node: name.clone(), why });
        }
        let sessions: Vec<SessionId> = known.sessions.keys().copied().collect();
        for session in sessions {
            self.end_session(name, session, "an operator says that its machine is gone");
        }
        // No run may outlive its node, so the remaining steps cannot wait.
        while let Some(departure) = self.cluster.departures.iter().find(|departure| departure.node == *name) {
            self.continue_departure(departure.clone());
        }
        self.counted.void();
        self.cluster.nodes.remove(name);
        self.event(EventKind::NodeRemoved, None, Some(name), format!("{name} was removed by an operator, as dead"));
        Ok(Vec::new())
    }

    /// Moves runs off drained nodes, and tries only those for which another node has room.
    pub fn drain_into_free_room(&mut self) {
        if !self.cluster.follows(RULES_3) {
            return self.go_on_draining();
        }
        self.update_index();
        let mut pass = self.cluster.index.leaving.pass(self.cluster);
        let (mut without_room, mut left_on, mut too_long) = (BTreeSet::new(), BTreeMap::new(), BTreeMap::new());
        let mut stuck = BTreeSet::new();
        let is_cooling = self.cluster.cooldown.as_ref().is_some_and(|cooldown| cooldown.drains);
        while let Some(entry) = pass.next(self.cluster) {
            if is_cooling {
                cooldown(self.cluster).skipped = true;
                return;
            }
            if self.is_step_over() {
                return self.pause_queue(NEXT_STEP);
            }
            let before = self.work;
            for Turn { path, .. } in self.cluster.index.leavers(self.cluster, &entry, usize::MAX) {
                if is_temporary(self.cluster, &path) {
                    self.end_with_its_group(&path, &mut left_on);
                } else if !takes_too_many_along(self.cluster, &path, &mut too_long) {
                    self.move_away(&path, &mut without_room);
                }
            }
            if self.work == before {
                stuck.insert(group_of(self.cluster, &entry).unwrap_or(entry));
            }
        }
        if stuck.iter().any(|group| is_large(self.cluster, group)) {
            cooldown(self.cluster).drains = true;
        }
    }

    /// Moves runs off drained nodes, and tries each of them.
    pub fn go_on_draining(&mut self) {
        let drained = self.cluster.nodes.values().filter(|node| node.drained);
        let mut runs: Vec<Path> = drained.flat_map(|node| runs_on(node)).collect();
        runs.sort_by_key(Path::depth); // A group before what lies deeper in it.
        let (temporary, lasting): (Vec<Path>, Vec<Path>) =
            runs.into_iter().partition(|path| is_temporary(self.cluster, path));
        let mut without_room = BTreeSet::new();
        for path in lasting {
            self.move_away(&path, &mut without_room);
        }
        let mut left_on = BTreeMap::new();
        for path in temporary {
            self.end_with_its_group(&path, &mut left_on);
        }
    }

    /// Asks a temporary run to end, once nothing of its group is to go on where it is: it is never started again, so it needs no place,
    /// and has nobody to wait for where it is on its own. `left_on` is where others were found to be already.
    fn end_with_its_group(&mut self, path: &Path, left_on: &mut BTreeMap<Path, BTreeSet<NodeName>>) {
        let Some(run) = self.cluster.run(path).filter(|run| is_staying(self.cluster, run)) else { return };
        if !goes_on(self.cluster, path) || is_taken_down_with(self.cluster, path) {
            return;
        }
        let beside = group_of(self.cluster, path);
        let left_on =
            beside.map(|group| &*left_on.entry(group.clone()).or_insert_with(|| left_of(self.cluster, &group)));
        if left_on.is_none_or(|nodes| !nodes.contains(&run.node)) {
            self.take_away(path, StopReason::Drain);
        }
    }

    /// Keeps places elsewhere for a run and for all that has to go along; then asks it to end. Does nothing where there is no room
    /// for all of them: [`what_a_move_waits_for`] says so, and what moves as one is tried once.
    fn move_away(&mut self, path: &Path, without_room: &mut BTreeSet<Path>) {
        let is_here = self.cluster.run(path).is_some_and(|run| is_staying(self.cluster, run));
        if !is_here || !goes_on(self.cluster, path) || is_taken_down_with(self.cluster, path) {
            return;
        }
        let whole = moves_as_one(self.cluster, path);
        if whole.as_ref().is_some_and(|whole| without_room.contains(whole)) {
            return;
        }
        if !has_place(self.view(), path) && choose(self.view(), path).is_err() {
            self.to_gather.extend(colocated_by(self.cluster, path)); // Where others of it have no room for this one.
            without_room.extend(whole);
            return;
        }
        let Moving { leaving, needing } = moving_with(self.cluster, path);
        let needing: Vec<Path> = needing.into_iter().filter(|path| !has_place(self.view(), path)).collect();
        let ways_back = needing.iter().any(|path| keeps_way_back(self.cluster, path));
        if self.find_places(needing).is_err() {
            without_room.extend(whole);
            return;
        }
        self.work += leaving.len() * CHILD;
        self.room_changed |= ways_back; // Who stays on the drained node may be waited for by one that fits there now.
        for path in &leaving {
            self.take_away(path, StopReason::Drain);
        }
    }
}

/// Whether a member of a `rest_for_one` group and the members after it need more slots than the whole cluster has free.
/// `known` holds, for each group, the position of the last member for which that is so.
fn takes_too_many_along(cluster: &Cluster, path: &Path, known: &mut BTreeMap<Path, Option<usize>>) -> bool {
    let Some(group) = path.parent().filter(|_| colocated_by(cluster, path).is_none()) else { return false };
    let Some(supervisor) = cluster.supervisor(&group).filter(|above| above.strategy == Strategy::RestForOne) else {
        return false;
    };
    let last = known.entry(group).or_insert_with_key(|group| {
        let (mut needed, room) = (0, open_nodes(cluster).map(|(_, node)| free(node)).sum());
        let last = supervisor.children.iter().rev().map(|id| group.child(id)).find(|member| {
            let moves =
                is_to_leave(cluster, member) && !is_temporary(cluster, member) && !stays_or_has_place(cluster, member);
            needed += cluster.process(member).filter(|_| moves).map_or(0, |process| u64::from(process.spec.slots));
            needed > room
        });
        supervisor.children.position(last?.name())
    });
    supervisor.children.position(path.name()) <= *last
}

/// What wholes miss that move as one, by what makes them one, and what stops in order: asked for once, and not once for each run.
#[derive(Default)]
pub(crate) struct Missing {
    /// Why children and groups have no place.
    pub reasons: Reasons,
    /// Why a node cannot take those that stay together.
    together: BTreeMap<Path, BTreeMap<NodeName, String>>,
    /// What others miss where a run would have room on its own.
    others: BTreeMap<Path, String>,
    /// The child that each supervisor is stopping now.
    going_down: BTreeMap<Path, Option<Path>>,
}

impl Missing {
    fn of_those_it_stays_with(&mut self, cluster: &Cluster, path: &Path) -> BTreeMap<NodeName, String> {
        let Some(by) = colocated_by(cluster, path) else { return BTreeMap::new() };
        let ask = || {
            let Some(together) = colocation(cluster.into(), path) else { return BTreeMap::new() };
            let nodes = cluster.nodes.iter();
            nodes.filter_map(|(name, node)| Some((name.clone(), together.obstacle(name, node)?))).collect()
        };
        self.together.entry(by).or_insert_with(ask).clone()
    }

    /// Who has to be down before a member is asked to stop that is to go down, be it with a supervisor above it; `None` for one that
    /// is to run on.
    pub fn stops_before(&mut self, cluster: &Cluster, path: &Path) -> Option<Path> {
        upwards(path).find_map(|at| {
            let above = at.parent()?;
            cluster.supervisor(&above).filter(|above| above.is_stopping() || above.taken_down().contains(at.name()))?;
            let first =
                self.going_down.entry(above).or_insert_with_key(|above| cluster.peek_child(above, Sought::LastUp));
            first.clone().filter(|first| *first != at)
        })
    }
}

/// What a run on a drained node waits for; `None` where it waits for nothing.
pub(crate) fn what_a_move_waits_for(cluster: &Cluster, path: &Path, known: &mut Missing) -> Option<String> {
    let run = cluster.run(path).filter(|run| run.stopping.is_none())?;
    cluster.nodes.get(&run.node).filter(|node| node.drained)?;
    if let Some(group) = group_of(cluster, path).filter(|_| is_temporary(cluster, path)) {
        return Some(format!("the rest of {group} to leave {}, which is drained: it ends then", run.node));
    }
    let together = known.of_those_it_stays_with(cluster, path);
    let process = cluster.process(path)?;
    let fits = nodes_that_fit(cluster, process, |name, _| !together.contains_key(name));
    let reason = match (fits, moves_as_one(cluster, path)) {
        (None, _) => nothing_fits(cluster, process, |name, _| together.get(name).cloned()),
        (Some(_), None) => what_others_miss(cluster, path),
        (Some(_), Some(whole)) => known.others.entry(whole).or_insert_with(|| what_others_miss(cluster, path)).clone(),
    };
    Some(format!("room to leave {}, which is drained: {reason}", run.node))
}

/// What those miss that have to go along with a run which would have room on its own.
fn what_others_miss(cluster: &Cluster, path: &Path) -> String {
    let needing = moving_with(cluster, path).needing;
    match needing.iter().find_map(|with| Some((with, choose(cluster.into(), with).err()?))) {
        Some((with, reason)) => format!("{with} has to go along, and {reason}"),
        None => format!("no room for all {} that have to move together", needing.len()),
    }
}

pub(crate) fn is_temporary(cluster: &Cluster, path: &Path) -> bool {
    cluster.member(path).is_some_and(|member| member.restart == Restart::Temporary)
}

/// Whether a run is not asked to end yet. What is unreachable moves once its node is back: till then a place would be kept for nobody.
fn is_staying(cluster: &Cluster, run: &Run) -> bool {
    run.stopping.is_none() && !cluster.is_unreachable(run)
}

/// The outermost supervisor above a child that makes it stand and fall, or stay together, with others.
fn group_of(cluster: &Cluster, path: &Path) -> Option<Path> {
    let binds =
        |above: &Path| cluster.supervisor(above).is_some_and(|above| above.strategy.is_group() || above.colocate);
    std::iter::successors(path.parent(), Path::parent).filter(binds).last()
}

/// The drained nodes on which something below a supervisor is to go on, for lack of a place elsewhere. What is temporary is there for
/// its sake.
fn left_of(cluster: &Cluster, group: &Path) -> BTreeSet<NodeName> {
    let below = cluster.walk(group);
    let lasting = below.iter().filter(|path| !is_temporary(cluster, path) && !is_held_or_removed(cluster, path));
    let may_restart_there = |run: &Run| returns(run.stopping) || run.stopping == Some(StopReason::Supervisor);
    let stays_on = |path: &Path| {
        let process = cluster.process(path)?;
        let (node, session) = match (&process.place, &process.phase) {
            (Some(place), _) => (&place.node, place.session),
            (None, ProcessPhase::Assigned(run)) if may_restart_there(run) => (&run.node, run.session),
            (None, _) => return None,
        };
        let known = cluster.nodes.get(node)?;
        (known.drained && known.current == Some(session)).then(|| node.clone())
    };
    lasting.filter_map(stays_on).collect()
}

/// What makes a run move with others, whichever of those asks: what it stays together with, or its group where each member takes
/// all others along. `None` where others may move without it.
pub(crate) fn moves_as_one(cluster: &Cluster, path: &Path) -> Option<Path> {
    let takes_all = |above: &Path| cluster.supervisor(above).is_some_and(|above| above.strategy == Strategy::OneForAll);
    colocated_by(cluster, path).or_else(|| path.parent().filter(takes_all))
}

/// What a move off a drained node takes.
struct Moving {
    /// The runs that leave together.
    leaving: BTreeSet<Path>,
    /// The processes that need places first: these, and what their groups take down that cannot start again where it is.
    needing: Vec<Path>,
}

/// The run at `path`, all on drained nodes that stays together with it, and all that the groups of these take along; and so on,
/// for each that joins. What stays together and does not run yet needs its place there too.
fn moving_with(cluster: &Cluster, path: &Path) -> Moving {
    let (mut leaving, mut needing) = (BTreeSet::new(), BTreeSet::new());
    // Whose others have joined: what stays together, and what a group takes along, is walked once and not for each of it.
    let (mut together, mut taken_along) = (BTreeSet::new(), BTreeSet::new());
    let mut joining = vec![path.clone()];
    while let Some(path) = joining.pop() {
        if !leaving.insert(path.clone()) {
            continue;
        }
        if is_temporary(cluster, &path) {
            continue; // It is never started again, and takes nobody along.
        }
        needing.insert(path.clone());
        if let Some(by) = colocated_by(cluster, &path).filter(|by| together.insert(by.clone())) {
            let (leave, stay): (Vec<Path>, Vec<Path>) =
                cluster.walk(&by).into_iter().partition(|below| is_to_leave(cluster, below));
            // The first is looked at first: its group takes along what those of the later ones do.
            joining.extend(leave.into_iter().rev());
            let starts = |below: &Path| is_to_run(cluster, below) && !has_its_last_run(cluster, below);
            needing.extend(stay.into_iter().filter(|below| starts(below) && !stays_or_has_place(cluster, below)));
        }
        if taken_along.contains(&path) {
            continue; // With one before it.
        }
        for with in restarting_with(cluster, &path) {
            if !stays_or_has_place(cluster, &with) {
                if is_to_leave(cluster, &with) {
                    joining.push(with.clone());
                }
                needing.insert(with.clone());
            }
            taken_along.insert(with);
        }
    }
    Moving { leaving, needing: needing.into_iter().collect() }
}

/// Whether a run goes on, on a node that is drained.
fn is_to_leave(cluster: &Cluster, path: &Path) -> bool {
    let run = cluster.run(path).filter(|run| run.stopping.is_none());
    run.and_then(|run| cluster.nodes.get(&run.node)).is_some_and(|node| node.drained) && goes_on(cluster, path)
}

/// Whether the next run of a process has room without our doing: where it runs, or where it is kept.
fn stays_or_has_place(cluster: &Cluster, path: &Path) -> bool {
    let Some(process) = cluster.process(path) else { return true };
    let takes_work =
        |node, session| cluster.nodes.get(node).is_some_and(|node| !node.drained && node.current == Some(session));
    let place = process.place.as_ref().is_some_and(|place| takes_work(&place.node, place.session));
    place || cluster.run(path).is_some_and(|run| takes_work(&run.node, run.session))
}

/// Whether a member is to run on: it and all supervisors above it are neither stopped nor stopping.
pub(crate) fn goes_on(cluster: &Cluster, path: &Path) -> bool {
    !is_held_or_removed(cluster, path) && upwards(path).all(|at| cluster.supervisor(&at).is_none_or(Supervisor::is_up))
}

/// Whether a child that is to run was last seen on a node, did not go down with it, and is not ready again. Not one that waits for
/// what the node never had.
fn is_missed_since_it_left(cluster: &Cluster, path: &Path, name: &NodeName) -> bool {
    let (Some(member), Some(process)) = (cluster.member(path), cluster.process(path)) else { return false };
    let could_run_there = || {
        cluster
            .nodes
            .get(name)
            .is_some_and(|node| lacking_labels(node, &process.spec).is_none() && process.spec.slots <= node.slots)
    };
    let is_missing = match &process.phase {
        ProcessPhase::Pending(_) => could_run_there(),
        ProcessPhase::Down(_) => is_startable(cluster, path) && could_run_there(),
        ProcessPhase::Assigned(run) => run.node != *name && !matches!(run.stage, Stage::Ready { .. }),
    };
    if !is_missing || !is_to_start(cluster, path) {
        return false;
    }
    // Not the last in the book: a crash that messages were accused of is charged late.
    let endings = member.history.iter().filter_map(|entry| entry.cause.innermost());
    let last = endings.max_by_key(|ending| ending.incarnation);
    last.is_some_and(|last| last.node.as_ref() == Some(name) && last.class != CauseClass::NodeLost)
}

/// Whether a child runs or will: at once, in its turn, or with a supervisor above it that starts again.
fn is_to_start(cluster: &Cluster, path: &Path) -> bool {
    let root = cluster.supervisor(&Path::root(&path.tree()));
    is_to_run(cluster, path) && root.is_some_and(|root| !matches!(root.phase, SupervisorPhase::Failed(_)))
}

fn runs_on(node: &Node) -> Vec<Path> {
    node.sessions.values().flat_map(|session| session.assigned.iter().cloned()).collect()
}

fn known_node<'a>(cluster: &'a Cluster, name: &NodeName) -> Result<&'a Node, Rejection> {
    cluster.nodes.get(name).map(AsRef::as_ref).ok_or_else(|| Rejection::NoSuchNode(name.clone()))
}
