//! Colocation: what keeps a child on one node with others (`colocate = true` on a supervisor above it).
//!
//! Everything below such a supervisor goes where something of it runs already, or has a place. While nothing does, it goes to a
//! node that can take all of it, so that it moves as one. Where that one has no room for a member, all of it moves: `gathering.rs`.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use pando_protocol::ids::{NodeName, Path};

use crate::placement::fit::{has_labels, lacking_labels};
use crate::placement::gathering::ColocatedSet;
use crate::state::cluster::{Cluster, Node, Process, ProcessPhase};
use crate::state::colocated::{Anchor, CachedView, Together, only_node, whereabouts};
use crate::state::groups::colocated_by;
use crate::state::queries::free;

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
    whole: OnceCell<Option<ColocatedSet<'a>>>,
}

/// What keeps the child at `path` together with others; `None` where nothing does.
pub(crate) fn colocation<'a>(view: CachedView<'a>, path: &Path) -> Option<Colocation<'a>> {
    let by = colocated_by(view.cluster, path)?;
    if let Some(node) = only_node(view.cluster, &by, path) {
        let (left_on, to_come, whole) = Default::default();
        return Some(Colocation { cluster: view.cluster, by, anchor: Some(node.clone()), left_on, to_come, whole });
    }
    Some(view.together(&by, |together| together.seen_by(view.cluster, by.clone(), path)))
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
            let whole = self.whole.get_or_init(|| ColocatedSet::of(self.cluster, by)).as_ref();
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
    let place = process.reservation.as_ref().filter(|place| place.node == *name).map_or(0, |place| place.slots);
    let run = match &process.phase {
        ProcessPhase::Assigned(run) if run.node == *name => run.slots,
        ProcessPhase::Assigned(_) | ProcessPhase::Pending(_) | ProcessPhase::Down(_) => 0,
    };
    u64::from(place) + u64::from(run)
}

impl Together {
    fn seen_by<'a>(&self, cluster: &'a Cluster, by: Path, path: &Path) -> Colocation<'a> {
        // Where something runs counts more than where room is kept: the two differ only while a new spec has begun to ask for this.
        let kept = || self.kept.iter().find(|at| self.processes[**at].0 != *path);
        let anchor = match self.running.first().or_else(kept).map(|at| &self.processes[*at].1.anchor) {
            Some(Some(Anchor::Runs(node) | Anchor::Kept(node))) => Some(node.clone()),
            Some(None) | None => None,
        };
        let (mut left_on, mut to_come) = (BTreeSet::new(), Vec::new());
        for (of, known) in self.processes.iter().filter(|_| anchor.is_none()) {
            let itself = (of == path).then(|| whereabouts(cluster, path, false));
            let known = itself.as_ref().unwrap_or(known);
            left_on.extend(known.left_on.iter().cloned());
            to_come.extend(cluster.process(of).filter(|_| known.is_to_come));
        }
        Colocation { cluster, by, anchor, left_on, to_come, whole: OnceCell::new() }
    }
}
