//! Colocation: what keeps a child on one node with others (`colocate = true` on a supervisor above it).
//!
//! Everything below such a supervisor goes where something of it runs already, or has a place. While nothing does, it goes to a
//! node that can take all of it, so that it moves as one. Where that one has no room for a member, all of it moves: `gathering.rs`.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::{NodeName, Path};

use crate::nodes::drain::is_temporary;
use crate::placement::choice::{free, has_labels, lacking_labels};
use crate::placement::counted::View;
use crate::placement::gathering::Whole;
use crate::state::cluster::{Cluster, DownReason, Node, Process, ProcessPhase, Run, StopReason, Supervisor};
use crate::state::subtree::{upwards, within};
use crate::tree::strategies::is_down_for;

/// The others that a child stays together with.
pub(crate) struct Colocation<'a> {
    cluster: &'a Cluster,
    /// The outermost supervisor that asks for it.
    by: Path,
    /// Where something of it runs already, or has a place.
    pub anchor: Option<NodeName>,
    /// The drained nodes that others of it run on, or go back to where there is no room elsewhere. Only where it is open.
    left_on: BTreeSet<NodeName>,
    /// All that is to run below it and does not yet, or has to leave a drained node and starts again; the child itself included. Only
    /// where it is open.
    pub to_come: Vec<&'a Process>,
    /// All of it, where it runs already and may have to move: looked at once, for whoever asks what each node lacks.
    whole: OnceCell<Option<Whole<'a>>>,
}

/// What keeps the child at `path` together with others; `None` where nothing does.
pub(crate) fn colocation<'a>(view: View<'a>, path: &Path) -> Option<Colocation<'a>> {
    let by = colocated_by(view.cluster, path)?;
    if let Some(node) = only_node(view.cluster, &by, path) {
        let (left_on, to_come, whole) = Default::default();
        return Some(Colocation { cluster: view.cluster, by, anchor: Some(node.clone()), left_on, to_come, whole });
    }
    Some(view.together(&by, |together| together.seen_by(view.cluster, by.clone(), path)))
}

/// The anchor in the usual case that one node has all runs and places below `by`. It is found without a look at each member.
/// `None` says nothing: the caller has to count.
pub(crate) fn only_node<'a>(cluster: &'a Cluster, by: &Path, asking: &Path) -> Option<&'a NodeName> {
    let mut found = None;
    // A drained node is never an anchor.
    for (name, node) in cluster.nodes.iter().filter(|(_, node)| !node.drained) {
        for session in node.sessions.values() {
            let mut placed =
                within(&session.kept, by).filter(|path| *path != asking).chain(within(&session.assigned, by));
            let Some(first) = placed.next() else { continue };
            let is_anchor = first != asking && standing(cluster, first, true).anchor.is_some();
            if !is_anchor || found.replace(name).is_some() {
                return None;
            }
        }
    }
    found
}

/// How all processes stand below a supervisor that keeps them together.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Together {
    /// In tree order.
    processes: Vec<(Path, Standing)>,
    /// Where each stands there.
    at: BTreeMap<Path, usize>,
    /// Those that run where they can stay.
    running: BTreeSet<usize>,
    /// Those that have places.
    kept: BTreeSet<usize>,
}

/// How a process stands, for the others that stay together with it.
#[derive(Debug, Default, PartialEq, Eq)]
struct Standing {
    /// Where it is, or has a place: a node that is not drained.
    anchor: Option<Anchor>,
    /// The drained nodes that it runs on, or goes back to.
    left_on: BTreeSet<NodeName>,
    /// It is to run and does not yet, or has to leave a drained node and starts again.
    is_to_come: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Anchor {
    Runs(NodeName),
    Kept(NodeName),
}

impl Together {
    pub fn of(cluster: &Cluster, by: &Path) -> Self {
        let mut together = Self::default();
        for path in cluster.walk(by).into_iter().filter(|path| cluster.process(path).is_some()) {
            together.at.insert(path.clone(), together.processes.len());
            together.processes.push((path.clone(), Standing::default()));
            together.recount(cluster, &path);
        }
        together
    }

    /// Looks at a process again.
    pub fn recount(&mut self, cluster: &Cluster, path: &Path) {
        let Some(&at) = self.at.get(path) else { return };
        let standing = standing(cluster, path, true);
        self.running.remove(&at);
        self.kept.remove(&at);
        self.running.extend(matches!(standing.anchor, Some(Anchor::Runs(_))).then_some(at));
        self.kept.extend(matches!(standing.anchor, Some(Anchor::Kept(_))).then_some(at));
        self.processes[at].1 = standing;
    }

    fn seen_by<'a>(&self, cluster: &'a Cluster, by: Path, path: &Path) -> Colocation<'a> {
        // Where something runs counts more than where room is kept: the two differ only while a new spec has begun to ask for this.
        let kept = || self.kept.iter().find(|at| self.processes[**at].0 != *path);
        let anchor = match self.running.first().or_else(kept).map(|at| &self.processes[*at].1.anchor) {
            Some(Some(Anchor::Runs(node) | Anchor::Kept(node))) => Some(node.clone()),
            Some(None) | None => None,
        };
        let (mut left_on, mut to_come) = (BTreeSet::new(), Vec::new());
        for (of, standing) in self.processes.iter().filter(|_| anchor.is_none()) {
            let itself = (of == path).then(|| self::standing(cluster, path, false));
            let standing = itself.as_ref().unwrap_or(standing);
            left_on.extend(standing.left_on.iter().cloned());
            to_come.extend(cluster.process(of).filter(|_| standing.is_to_come));
        }
        Colocation { cluster, by, anchor, left_on, to_come, whole: OnceCell::new() }
    }
}

/// How a process stands for the others; or, where it asks itself where it could go, without its own place.
fn standing(cluster: &Cluster, path: &Path, is_other: bool) -> Standing {
    let Some(process) = cluster.process(path) else { return Standing::default() };
    let place = process.place.as_ref().map(|place| &place.node).filter(|_| is_other);
    let (way_back, place) = match place {
        Some(node) if is_drained(cluster, node) => (place, None),
        Some(_) | None => (None, place),
    };
    let staying = cluster.run(path).filter(|run| is_other && returns(run.stopping)).map(|run| &run.node);
    let left_on = way_back.into_iter().chain(staying.filter(|node| is_drained(cluster, node))).cloned().collect();
    // One that has its place elsewhere already is to leave.
    let is_staying = |run: &Run| place.is_none_or(|place| *place == run.node);
    let anchor = match &process.phase {
        ProcessPhase::Assigned(run) if returns(run.stopping) && !is_drained(cluster, &run.node) && is_staying(run) => {
            Some(Anchor::Runs(run.node.clone()))
        }
        ProcessPhase::Assigned(_) | ProcessPhase::Pending(_) | ProcessPhase::Down(_) => {
            place.cloned().map(Anchor::Kept)
        }
    };
    let is_to_come = anchor.is_none() && is_to_run(cluster, path) && !has_its_last_run(cluster, path);
    Standing { anchor, left_on, is_to_come }
}

impl Colocation<'_> {
    /// Whether a node is chosen for all that is to come, and not only for one more.
    pub fn is_open(&self) -> bool {
        self.anchor.is_none()
    }

    /// Why a node cannot take the child, for the sake of the others; `None` where it can.
    pub fn obstacle(&self, name: &NodeName, node: &Node) -> Option<String> {
        if self.fits(name, node) {
            return None;
        }
        let by = &self.by;
        if let Some(anchor) = &self.anchor {
            let whole = self.whole.get_or_init(|| Whole::of(self.cluster, by)).as_ref();
            return Some(match whole.map(|whole| (whole.obstacle(name, node), whole.awaits())) {
                Some((Some(obstacle), _)) => obstacle,
                Some((None, Some(awaits))) => format!("can take all of {by} once {awaits}"),
                Some((None, None)) | None => format!("is not {anchor}, where the rest of {by} is"),
            });
        }
        if let Some(lacks) = self.to_come.iter().find_map(|process| lacking_labels(node, &process.spec)) {
            return Some(format!("{lacks}, which {by} needs as a whole"));
        }
        let (needed, free) = self.room(name, node);
        Some(format!("has {free} of {} slots free, {by} needs {needed} as a whole", node.slots))
    }

    /// Whether the others let a node take the child.
    pub fn fits(&self, name: &NodeName, node: &Node) -> bool {
        let all_fit = || {
            let (needed, free) = self.room(name, node);
            needed <= free && self.to_come.iter().all(|process| has_labels(node, &process.spec))
        };
        self.anchor.as_ref().map_or_else(all_fit, |anchor| anchor == name)
    }

    /// The slots that all need that is to come, and those that a node has for it.
    fn room(&self, name: &NodeName, node: &Node) -> (u64, u64) {
        let needed = self.to_come.iter().map(|process| u64::from(process.spec.slots)).sum();
        // What some of it take there already they do not need again.
        (needed, free(node) + self.to_come.iter().map(|process| taken_on(name, process)).sum::<u64>())
    }

    /// Whether the others let the child go on on a node where it ran. On a drained node they do unless they are elsewhere already: what
    /// is still to come waits for another node anyway, and not at its expense.
    pub fn lets_return_to(&self, name: &NodeName, node: &Node) -> bool {
        (self.is_open() && node.drained) || self.fits(name, node)
    }

    /// The drained nodes that others of it run on or go back to: none where one is elsewhere.
    pub fn left_behind_on(&self) -> impl Iterator<Item = &NodeName> {
        self.left_on.iter()
    }
}

/// The slots of a node that a process takes, or that are kept for it there.
fn taken_on(name: &NodeName, process: &Process) -> u64 {
    let place = process.place.as_ref().filter(|place| place.node == *name).map_or(0, |place| place.slots);
    let run = match &process.phase {
        ProcessPhase::Assigned(run) if run.node == *name => run.slots,
        ProcessPhase::Assigned(_) | ProcessPhase::Pending(_) | ProcessPhase::Down(_) => 0,
    };
    u64::from(place) + u64::from(run)
}

/// The outermost supervisor above `path` that keeps everything below it on one node.
pub(crate) fn colocated_by(cluster: &Cluster, path: &Path) -> Option<Path> {
    upwards(path).skip(1).filter(|above| cluster.supervisor(above).is_some_and(|above| above.colocate)).last()
}

/// Whether a run goes on, or ends to start again where it is.
pub(crate) fn returns(stopping: Option<StopReason>) -> bool {
    match stopping {
        None | Some(StopReason::Group | StopReason::Restart | StopReason::Update) => true,
        Some(
            StopReason::Operator
            | StopReason::Removed
            | StopReason::Supervisor
            | StopReason::Shutdown
            | StopReason::Drain
            | StopReason::Move,
        ) => false,
    }
}

/// Whether a process has a run that no other follows: it is temporary, and nobody asked for it to run again.
pub(crate) fn has_its_last_run(cluster: &Cluster, path: &Path) -> bool {
    let runs_again = |run: &Run| matches!(run.stopping, Some(StopReason::Restart | StopReason::Update));
    is_temporary(cluster, path) && cluster.run(path).is_some_and(|run| !runs_again(run))
}

pub(crate) fn is_drained(cluster: &Cluster, node: &NodeName) -> bool {
    cluster.nodes.get(node).is_some_and(|node| node.drained)
}

fn parent_is_up(cluster: &Cluster, path: &Path) -> bool {
    path.parent().and_then(|parent| cluster.supervisor(&parent)).is_some_and(Supervisor::is_up)
}

/// Whether it runs, or will: neither it nor a supervisor above was stopped by an operator, is being removed, or has ended for
/// good. One that ended starts again where the supervisor above it does.
pub(crate) fn is_to_run(cluster: &Cluster, path: &Path) -> bool {
    let Some(member) = cluster.member(path) else { return false };
    let has_ended = is_down_for(member, DownReason::Finished) || is_down_for(member, DownReason::Rule);
    let is_over = has_ended && parent_is_up(cluster, path);
    !member.is_held() && !member.removed && !is_over && path.parent().is_none_or(|parent| is_to_run(cluster, &parent))
}
