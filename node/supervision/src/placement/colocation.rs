//! Keeps all children below a supervisor with `colocate = true` on one node.
//!
//! If one of these children runs on a node or has a reservation there, the others go to that node too. Otherwise the
//! first child goes to a node that can take them all. If their node later has no free slots for one of them, they all
//! move (see `gathering.rs`).

use std::cell::OnceCell;
use std::collections::BTreeSet;

use pando_protocol::ids::{NodeName, Path};

use crate::placement::fit::{lacking_labels, suits};
use crate::placement::gathering::ColocatedSet;
use crate::state::cluster::{Cluster, Node, Process, ProcessPhase};
use crate::state::colocated::{Anchor, CachedView, Together, only_node, whereabouts};
use crate::state::groups::colocated_by;
use crate::state::queries::free;

/// The constraints on a child's placement that follow from having to share a node with its colocated siblings.
pub(crate) struct Colocation<'a> {
    cluster: &'a Cluster,
    /// The outermost supervisor with `colocate = true` above the child.
    by: Path,
    /// The node on which a colocated child already runs or has a reservation. It is never a drained node.
    pub anchor: Option<NodeName>,
    /// The drained nodes on which colocated siblings run or have a reservation. It is empty if a sibling has already
    /// fixed the node for all (`anchor`).
    left_on: BTreeSet<NodeName>,
    /// The colocated processes that still need a node, including the child being placed and those that must leave a
    /// drained node. It is empty if a sibling has already fixed the node for all (`anchor`).
    pub to_come: Vec<&'a Process>,
    /// All children below the colocated supervisor, which would have to move together to another node. They are
    /// collected on first use, and only to explain why a node cannot take the child.
    whole: OnceCell<Option<ColocatedSet<'a>>>,
}

/// The constraints that colocated siblings put on placing the child at `path`, or `None` if it is not colocated.
pub(crate) fn colocation<'a>(view: CachedView<'a>, path: &Path) -> Option<Colocation<'a>> {
    let by = colocated_by(view.cluster, path)?;
    if let Some(node) = only_node(view.cluster, &by, path) {
        let (left_on, to_come, whole) = Default::default();
        return Some(Colocation {
            cluster: view.cluster,
            by,
            anchor: Some(node.clone()),
            left_on,
            to_come,
            whole,
        });
    }
    Some(view.together(&by, |together| together.seen_by(view.cluster, by.clone(), path)))
}

impl Colocation<'_> {
    /// Whether no colocated child has fixed the node yet. The node chosen for this child must then take them all.
    pub fn is_open(&self) -> bool {
        self.anchor.is_none()
    }

    /// The reason why colocation keeps the child off a node, or `None` if it does not.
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
        if let Some(lacks) = self
            .to_come
            .iter()
            .find_map(|process| lacking_labels(name, node, process))
        {
            return Some(format!("{lacks}, which {by} needs as a whole"));
        }
        let (needed, free) = self.room(name, node);
        Some(format!(
            "has {free} of {} slots free, {by} needs {needed} as a whole",
            node.slots
        ))
    }

    /// Whether colocation allows the child on this node.
    pub fn fits(&self, name: &NodeName, node: &Node) -> bool {
        let all_fit = || {
            let (needed, free) = self.room(name, node);
            needed <= free && self.to_come.iter().all(|process| suits(name, node, process))
        };
        self.anchor.as_ref().map_or_else(all_fit, |anchor| anchor == name)
    }

    /// Returns two numbers: the slots that the colocated processes without a node need together, and the slots that
    /// this node can offer them.
    fn room(&self, name: &NodeName, node: &Node) -> (u64, u64) {
        let needed = self.to_come.iter().map(|process| u64::from(process.spec.slots)).sum();
        // Slots that these processes already use or have reserved on the node are available to them too.
        (
            needed,
            free(node) + self.to_come.iter().map(|process| taken_on(name, process)).sum::<u64>(),
        )
    }

    /// Whether colocation lets the child restart on its previous node `name`. Normally that must be the node of its
    /// colocated siblings, or have enough slots for them all.
    ///
    /// A drained node is also allowed as long as no sibling runs or has a reservation on an undrained node. It need not
    /// have slots for the siblings that have not started, because those wait for another node anyway.
    pub fn lets_return_to(&self, name: &NodeName, node: &Node) -> bool {
        (self.is_open() && node.drained) || self.fits(name, node)
    }

    /// The drained nodes on which colocated siblings run or have a reservation. There are none if a sibling already
    /// runs or has a reservation on an undrained node.
    pub fn left_behind_on(&self) -> impl Iterator<Item = &NodeName> {
        self.left_on.iter()
    }
}

/// The slots that a process uses or has reserved on a node.
fn taken_on(name: &NodeName, process: &Process) -> u64 {
    let place = process
        .reservation
        .as_ref()
        .filter(|place| place.node == *name)
        .map_or(0, |place| place.slots);
    let run = match &process.phase {
        ProcessPhase::Assigned(run) if run.node == *name => run.slots,
        ProcessPhase::Assigned(_) | ProcessPhase::Pending(_) | ProcessPhase::Down(_) => 0,
    };
    u64::from(place) + u64::from(run)
}

impl Together {
    fn seen_by<'a>(&self, cluster: &'a Cluster, by: Path, path: &Path) -> Colocation<'a> {
        // Find the node that this child must share: that of a running sibling, or else one that another sibling has
        // reserved. Siblings are on different nodes only if a new spec has just turned colocation on.
        let kept = || self.reserved.iter().find(|at| self.processes[**at].0 != *path);
        let anchor = match self
            .running
            .first()
            .or_else(kept)
            .map(|at| &self.processes[*at].1.anchor)
        {
            Some(Some(Anchor::Runs(node) | Anchor::Reserved(node))) => Some(node.clone()),
            Some(None) | None => None,
        };
        let mut left_on = BTreeSet::new();
        let mut to_come = Vec::new();
        if anchor.is_none() {
            for (of, known) in &self.processes {
                let itself = (of == path).then(|| whereabouts(cluster, path, false));
                let known = itself.as_ref().unwrap_or(known);
                left_on.extend(known.left_on.iter().cloned());
                if known.is_to_come {
                    to_come.extend(cluster.process(of));
                }
            }
        }
        Colocation {
            cluster,
            by,
            anchor,
            left_on,
            to_come,
            whole: OnceCell::new(),
        }
    }
}
