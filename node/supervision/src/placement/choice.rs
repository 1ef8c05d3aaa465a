//! Where a child runs: a pure function of the state, in phases.
//!
//! Required labels, then capacity, for all that stays together on one node; among those that have both the best by: not refused in this round, preferred labels, penalty
//! of failed starts (these order, they never exclude), spread, fewest children, node name.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_protocol::added::Feature;
use pando_protocol::codec;
use pando_protocol::ids::{Incarnation, NodeName, Path, SessionId, TreeName};
use pando_protocol::spec::{Label, OnDisconnect, ProcessSpec};

use crate::command::EventKind;
use crate::placement::colocation::{colocated_by, colocation, is_drained};
use crate::placement::counted::View;
use crate::placement::reservations::{beside_those_that_wait_for_it, has_place, has_way_back, keeps_way_back};
use crate::state::change::{Change, human};
use crate::state::cluster::{
    Body, Cluster, DownReason, Group, Node, Pending, Process, ProcessPhase, Refusal, Run, Stage, Supervisor,
    SupervisorPhase,
};
use crate::state::steps::CHILD;
use crate::state::subtree::{name_below, upwards};
use crate::versions::RULES_3;

/// What decides whether a node can take a child, beside the node.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Kind {
    slots: u32,
    require: BTreeSet<Label>,
    feature: Option<Feature>,
    /// The supervisor for whose sake it stays together with others.
    together: Option<Path>,
}

impl Kind {
    /// The kind of the process at `path`.
    pub fn of(cluster: &Cluster, path: &Path) -> Option<Self> {
        let spec = &cluster.process(path)?.spec;
        Some(Self {
            slots: spec.slots,
            require: spec.place.require.clone(),
            feature: codec::newest_demand(spec),
            together: colocated_by(cluster, path),
        })
    }
}

/// The longest queue whose entries get a timer each when they are held back. A longer queue is paused as a whole.
const HELD_BACK_ONE_BY_ONE: usize = 1_000;
/// The time in which a penalty halves.
const PENALTY_HALVES: Duration = Duration::from_secs(60);
/// Children of one tree that begin to wait together and have an event each; more have one for all of them.
const WAITING_TOLD_ONE_BY_ONE: usize = 8;

impl Refusal {
    /// The time from `now` until no failed start counts any more.
    pub fn penalty_left(&self, now: Duration) -> Duration {
        (self.at + PENALTY_HALVES * (u32::BITS - self.count.leading_zeros())).saturating_sub(now)
    }

    /// How many failed starts still count at `now`.
    pub fn count_at(&self, now: Duration) -> u32 {
        let halvings = now.saturating_sub(self.at).as_secs() / PENALTY_HALVES.as_secs();
        self.count.checked_shr(u32::try_from(halvings).unwrap_or(u32::MAX)).unwrap_or(0)
    }
}

impl Change<'_> {
    /// Places every child that may be placed now: those that began to wait, and all that wait where room was freed.
    pub fn place_waiting(&mut self) {
        let nothing_waits = self.to_place.is_empty() && self.to_gather.is_empty() && self.cluster.apart.is_empty();
        if nothing_waits && !self.room_changed {
            return; // As after nearly every message.
        }
        loop {
            self.without_room.clear();
            self.place_newcomers();
            self.go_on_gathering();
            // A group that finds that one of its places is missing gives up the others, and so frees room.
            if !std::mem::take(&mut self.room_changed) {
                return;
            }
            self.without_room.clear();
            if self.offer_room() {
                self.drain_into_free_room();
            }
        }
    }

    /// Places a child or group that waits, or notes why it has no place.
    pub fn place(&mut self, path: &Path) {
        let placed = match self.cluster.process(path) {
            Some(_) => self.place_process(path),
            None => self.place_group(path),
        };
        let Err(reason) = placed else { return };
        self.to_gather.extend(stays_with(self.cluster, path));
        self.note_reason(path, reason);
    }

    /// Stores why a child or group waits.
    pub(super) fn note_reason(&mut self, path: &Path, reason: String) {
        let Some(pending) = self.cluster.pending_at(path) else { return };
        if pending.waits_for.as_ref() == Some(&reason) {
            return;
        }
        if pending.waits_for.is_none() {
            self.begin_to_wait.insert(path.clone());
        }
        self.change_pending(path, |pending| pending.waits_for = Some(reason));
    }

    fn change_pending(&mut self, path: &Path, change: impl FnOnce(&mut Pending)) {
        match &mut self.member(path).body {
            Body::Process(Process { phase: ProcessPhase::Pending(pending), .. })
            | Body::Supervisor(Supervisor {
                phase: SupervisorPhase::Up { group: Group::Pending { pending, .. }, .. },
                ..
            }) => change(pending),
            Body::Process(_) | Body::Supervisor(_) => {}
        }
    }

    /// Places nothing that could be placed now before this time has passed.
    pub fn hold_back_what_waits(&mut self, time: Duration) {
        let (now, until) = (self.now(), self.now().saturating_add(time));
        let mut held = self.cluster.pending.clone();
        if held.len() > HELD_BACK_ONE_BY_ONE && self.cluster.follows(RULES_3) {
            self.pause_queue(time);
            held = self.to_place.iter().cloned().collect();
        }
        for (order, path) in held {
            if self.cluster.pending_at(&path).is_none_or(|pending| pending.not_before > now) {
                continue;
            }
            self.to_place.remove(&(order, path.clone()));
            self.cluster.timers.insert((until, path.clone()));
            if self.cluster.pending_at(&path).is_some_and(|pending| pending.waits_for.is_none()) {
                self.begin_to_wait.insert(path.clone());
            }
            self.change_pending(&path, |pending| {
                (pending.not_before, pending.waits_for) = (until, Some("other nodes, which may come back now".into()));
            });
        }
    }

    /// Tells who began to wait in this change. What waits for something else than before is no news: else each change of a node would
    /// be one for each child that waits, and no room would be left among the events for any other story.
    pub fn tell_who_waits(&mut self) {
        if self.begin_to_wait.is_empty() {
            return;
        }
        let mut of_trees: BTreeMap<TreeName, Vec<(Path, String)>> = BTreeMap::new();
        for path in std::mem::take(&mut self.begin_to_wait) {
            let reason = self.cluster.pending_at(&path).and_then(|pending| pending.waits_for.clone());
            if let Some(reason) = reason {
                of_trees.entry(path.tree()).or_default().push((path, reason));
            }
        }
        for (tree, waiting) in of_trees {
            if let [(first, reason), ..] = waiting.as_slice()
                && waiting.len() > WAITING_TOLD_ONE_BY_ONE
            {
                let text = format!("{} children of tree {tree} wait; {first}: {reason}", waiting.len());
                self.event(EventKind::ChildWaiting, Some(&Path::root(&tree)), None, text);
                continue;
            }
            for (path, reason) in waiting {
                self.event(EventKind::ChildWaiting, Some(&path), None, format!("{path} waits: {reason}"));
            }
        }
    }

    fn place_process(&mut self, path: &Path) -> Result<(), String> {
        let (has_place, has_way_back) = (has_place(self.view(), path), has_way_back(self.view(), path));
        let keeps_way_back = keeps_way_back(self.cluster, path);
        let kept = self.take_place(path);
        let (node, session) = match kept {
            Some(kept) if has_place => kept,
            kept => match (self.choose_node_once(path), kept) {
                (Err(reason), Some((node, session))) if keeps_way_back && !has_way_back => {
                    self.keep_place(path, node, session); // Others that it stays with are elsewhere, for now.
                    return Err(reason);
                }
                (chosen, kept) => {
                    // Room is free that was kept; and it may leave on its own where all of its group could not.
                    self.room_changed |= kept.is_some();
                    let back =
                        || kept.filter(|_| has_way_back).or_else(|| beside_those_that_wait_for_it(self.view(), path));
                    chosen.or_else(|reason| back().ok_or(reason))?
                }
            },
        };
        self.room_changed |= is_drained(self.cluster, &node); // It may be free to leave already.
        self.stop_waiting(path);
        self.assign(path, node, session, None, Duration::ZERO);
        if let Some(by) = colocated_by(self.cluster, path) {
            // Those that stay with it have somewhere to go from here on.
            self.without_room.retain(|kind, _| kind.together.as_ref() != Some(&by));
        }
        Ok(())
    }

    /// The node that should run a child, or what it waits for: of those that need the same, one is asked until room is freed.
    pub fn choose_node_once(&mut self, path: &Path) -> Result<(NodeName, SessionId), String> {
        let Some(kind) = Kind::of(self.cluster, path) else { return choose(self.view(), path) };
        if let Some(reason) = self.without_room.get(&kind) {
            return Err(reason.clone());
        }
        let chosen = choose(self.view(), path);
        if let Err(reason) = &chosen {
            self.without_room.insert(kind, reason.clone());
        }
        chosen
    }

    /// Gives a child its next incarnation on a node.
    pub fn assign(
        &mut self,
        path: &Path,
        node: NodeName,
        session: SessionId,
        after: Option<Incarnation>,
        wait: Duration,
    ) {
        let incarnation = Incarnation(self.cluster.head.next_incarnation);
        self.cluster.head.next_incarnation += 1;
        self.work += CHILD;
        if !self.to_gather_later.is_empty() {
            self.to_gather.extend(upwards(path).filter(|by| self.to_gather_later.remove(by)));
        }
        let since = self.now();
        self.take_place(path);
        let spec = &self.process(path).spec;
        let (slots, keep) = (spec.slots, spec.on_disconnect == OnDisconnect::Keep);
        let run = Run {
            incarnation,
            node: node.clone(),
            session,
            after,
            delay: wait,
            slots,
            since,
            stage: Stage::Assigned,
            stopping: None,
            keep,
            stop: None,
        };
        self.process(path).phase = ProcessPhase::Assigned(run);
        self.cluster.update_spread(path);
        if let Some(session) = self.session(&node, session) {
            session.add_run(path, slots);
        }
        let when = if wait.is_zero() { String::new() } else { format!(", starts after {}", human(wait)) };
        let text = format!("{path} → {node} as incarnation {incarnation}{when}");
        self.event(EventKind::ChildAssigned, Some(path), Some(&node), text);
    }
}

/// The node that should run the child at `path`, with its session; or what the child waits for, in a sentence that names the
/// nodes and what each lacks. Room that is kept for others is taken.
pub fn choose(view: View<'_>, path: &Path) -> Result<(NodeName, SessionId), String> {
    let cluster = view.cluster;
    let Some(process) = cluster.process(path) else { return Err("it is no process".into()) };
    let colocation = LazyCell::new(|| colocation(view, path)); // Where no node has room, none needs to be asked about others.
    let fits = nodes_that_fit(cluster, process, |name, node| {
        colocation.as_ref().is_none_or(|together| together.fits(name, node))
    });
    let Some(fits) = fits else {
        return Err(nothing_fits(cluster, process, |name, node| colocation.as_ref()?.obstacle(name, node)));
    };
    let crowds = match &process.spec.place.spread {
        Some(key) => cluster.siblings_near(path, key, &fits),
        None => vec![0; fits.len()],
    };
    // Where a node is chosen for all of a group, the wishes of all count.
    let all = match &*colocation {
        Some(colocation) if colocation.is_open() => colocation.to_come.as_slice(),
        Some(_) | None => &[process],
    };
    let ranked =
        fits.into_iter().zip(crowds).min_by_key(|((name, node), crowd)| rank(cluster, name, node, all, *crowd));
    let chosen = ranked.and_then(|((name, node), _)| Some((name.clone(), node.current?)));
    chosen.ok_or_else(|| "no node is up".into())
}

/// The best node for a running child, if the child is spread better there than on `here` and loses no preferred label.
pub(crate) fn better_spread(view: View<'_>, path: &Path, here: &NodeName) -> Option<(NodeName, SessionId)> {
    let (spec, best) = (&view.cluster.process(path)?.spec, choose(view, path).ok()?);
    let nodes = [here, &best.0].map(|name| (name, view.cluster.nodes[name].as_ref()));
    let preferred = nodes.map(|(_, node)| spec.place.prefer.intersection(&node.labels).count());
    let crowds = view.cluster.siblings_near(path, spec.place.spread.as_ref()?, &nodes);
    (crowds[1] < crowds[0] && preferred[1] >= preferred[0]).then_some(best)
}

/// Whether a node that did not refuse a child in this round can take it now, and nobody has to go along.
pub(crate) fn fits_elsewhere_alone(view: View<'_>, path: &Path) -> bool {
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
pub(crate) fn can_return(view: View<'_>, path: &Path, name: &NodeName, session: SessionId) -> bool {
    let lets = |node| colocation(view, path).is_none_or(|all| all.lets_return_to(name, node));
    can_return_alone(view, path, name, session) && view.cluster.nodes.get(name).is_some_and(|node| lets(node))
}

/// The same, wherever others are that the child stays together with: those may come back, too.
pub(crate) fn can_return_alone(view: View<'_>, path: &Path, name: &NodeName, session: SessionId) -> bool {
    let Some(node) = view.cluster.nodes.get(name).filter(|node| node.current == Some(session)) else { return false };
    let Some(process) = view.cluster.process(path) else { return false };
    has_labels(node, &process.spec) && has_room(node, &process.spec)
}

/// The supervisor that keeps a child, or all of a group, together with others; `None` where none does.
pub(crate) fn stays_with(cluster: &Cluster, path: &Path) -> Option<Path> {
    let keeps_its_own = cluster.supervisor(path).is_some_and(|supervisor| supervisor.colocate);
    colocated_by(cluster, path).or_else(|| keeps_its_own.then(|| path.clone()))
}

/// How many nodes could take the child at `path` now.
pub(crate) fn fitting(cluster: &Cluster, path: &Path) -> usize {
    let Some(process) = cluster.process(path) else { return 0 };
    cluster.nodes.values().filter(|node| takes(node, process)).count()
}

/// How many nodes could take all that the child at `path` stays together with; `None` where it does not.
pub(crate) fn fitting_all(view: View<'_>, path: &Path) -> Option<usize> {
    let colocation = colocation(view, path)?;
    let fits = nodes_that_fit(view.cluster, view.cluster.process(path)?, |name, node| colocation.fits(name, node));
    Some(fits.map_or(0, |nodes| nodes.len()))
}

/// Whether a node can take a child.
fn takes(node: &Node, process: &Process) -> bool {
    let takes_work = node.current.is_some() && !node.drained;
    takes_work && has_room(node, &process.spec) && has_labels(node, &process.spec)
}

/// Why a node cannot take a child; `None` where it can.
fn obstacle(node: &Node, process: &Process) -> Option<String> {
    if takes(node, process) {
        return None;
    }
    let what = match node.current {
        None => "is down".into(),
        Some(_) if node.drained => "is drained".into(),
        Some(_) => lacking_labels(node, &process.spec).unwrap_or_else(|| {
            format!("has {} of {} slots free, {} needed", free(node), node.slots, process.spec.slots)
        }),
    };
    Some(what)
}

/// Which labels a node lacks that a child requires; `None` where it has them all.
pub(crate) fn lacking_labels(node: &Node, spec: &ProcessSpec) -> Option<String> {
    if has_labels(node, spec) {
        return None;
    }
    if let Some(feature) = node.too_old_for(spec) {
        return Some(format!("is too old for {} (upgrade it)", feature.name));
    }
    let missing: Vec<_> = spec.place.require.difference(&node.labels).map(ToString::to_string).collect();
    Some(format!("lacks the label {}", missing.join(" and ")))
}

/// The slots that are neither taken nor kept for somebody.
pub(crate) fn free(node: &Node) -> u64 {
    u64::from(node.slots).saturating_sub(used(node))
}

pub(crate) fn could_start_elsewhere(cluster: &Cluster, path: &Path) -> bool {
    let Some(process) = cluster.process(path) else { return false };
    let Some(moving) = moving_along(cluster, path) else { return false };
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
            ProcessPhase::Down(DownReason::Held | DownReason::Finished | DownReason::Rule) => continue,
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

pub(crate) fn has_labels(node: &Node, spec: &ProcessSpec) -> bool {
    spec.place.require.is_subset(&node.labels) && node.too_old_for(spec).is_none()
}

fn has_room(node: &Node, spec: &ProcessSpec) -> bool {
    used(node) + u64::from(spec.slots) <= u64::from(node.slots)
}

/// The slots that are taken. Children of an older session of the node may still run and take room of it too.
fn used(node: &Node) -> u64 {
    node.sessions.values().map(|session| u64::from(session.used)).sum()
}

pub(crate) type Rank = (bool, std::cmp::Reverse<usize>, u32, u32, usize);

/// The least is the best; of equal ones the first by name is taken.
pub(crate) fn rank(cluster: &Cluster, name: &NodeName, node: &Node, all: &[&Process], crowd: u32) -> Rank {
    let preferred = all.iter().map(|process| process.spec.place.prefer.intersection(&node.labels).count()).sum();
    let penalties = all.iter().filter_map(|process| process.refusals.get(name));
    let penalty = penalties.map(|refusal| refusal.count_at(cluster.head.now)).fold(0, u32::saturating_add);
    let children = node.sessions.values().map(|session| session.assigned.len() + session.kept.len()).sum();
    let refused = all.iter().any(|process| process.refused_by.contains(name));
    (refused, std::cmp::Reverse(preferred), penalty, crowd, children)
}

/// Whether a child whose run ended can be restarted where it ran: on a drained node only where no other could take it. A
/// move may wait for room, a restart must not.
pub(crate) fn can_stay(view: View<'_>, path: &Path, run: &Run) -> bool {
    let could_leave = || has_place(view, path) || choose(view, path).is_ok();
    can_return(view, path, &run.node, run.session) && !(is_drained(view.cluster, &run.node) && could_leave())
}
