//! Finds the nodes on which the children of a colocated supervisor run or have reservations.
//!
//! Placing a thousand children must not visit the same siblings a thousand times, so their nodes are cached for one
//! command. A change to a process updates its cache entry, and a change to a supervisor or node clears the cache. The
//! cache is not replicated.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::{NodeName, Path};

use crate::state::cluster::{Cluster, ProcessPhase, Run};
use crate::state::groups::colocated_by;
use crate::state::queries::{has_its_last_run, is_drained, is_to_run, returns};
use crate::state::subtree::within;

/// Read access to the cluster state, with an optional cache of the nodes on which colocated children are.
#[derive(Clone, Copy)]
pub struct CachedView<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(super) counted: Option<&'a ColocationCache>,
}

impl<'a> From<&'a Cluster> for CachedView<'a> {
    fn from(cluster: &'a Cluster) -> Self {
        Self { cluster, counted: None }
    }
}

impl CachedView<'_> {
    /// Calls `ask` with the locations of all processes below the colocated supervisor `by`.
    pub(crate) fn together<T>(self, by: &Path, ask: impl FnOnce(&Together) -> T) -> T {
        let Some(counted) = self.counted else {
            return ask(&Together::of(self.cluster, by));
        };
        let mut known = counted.0.borrow_mut();
        known.catch_up(self.cluster);
        ask(known
            .together
            .entry(by.clone())
            .or_insert_with(|| Together::of(self.cluster, by)))
    }
}

/// The locations of colocated processes, cached for one transition.
#[derive(Default)]
pub(crate) struct ColocationCache(RefCell<CachedCounts>);

#[derive(Default)]
struct CachedCounts {
    /// The cached locations, by colocated supervisor.
    together: BTreeMap<Path, Together>,
    /// The processes whose cached locations are out of date.
    changed: BTreeSet<Path>,
}

impl ColocationCache {
    /// Marks the cached location of a process as out of date.
    pub fn note(&mut self, process: &Path) {
        let known = self.0.get_mut();
        if !known.together.is_empty() {
            known.changed.insert(process.clone());
        }
    }

    /// Drops all cached locations.
    pub fn clear(&mut self) {
        let known = self.0.get_mut();
        if !known.together.is_empty() {
            *known = CachedCounts::default();
        }
    }

    /// Whether all cached locations match the state.
    pub fn is_true(&mut self, cluster: &Cluster) -> bool {
        let known = self.0.get_mut();
        known.catch_up(cluster);
        known
            .together
            .iter()
            .all(|(by, together)| *together == Together::of(cluster, by))
    }
}

impl CachedCounts {
    fn catch_up(&mut self, cluster: &Cluster) {
        while let Some(path) = self.changed.pop_first() {
            if let Some(together) = colocated_by(cluster, &path).and_then(|by| self.together.get_mut(&by)) {
                together.recount(cluster, &path);
            }
        }
    }
}

/// The node of the children below the colocated supervisor `by`, in the usual case that all their runs and reservations
/// are on one undrained node. The reservation of the child `asking` is ignored.
///
/// This is a shortcut that does not visit every member. If it returns `None`, use [`Together`], which lists the
/// location of each child.
pub(crate) fn only_node<'a>(cluster: &'a Cluster, by: &Path, asking: &Path) -> Option<&'a NodeName> {
    let mut found = None;
    // Colocated children never join others on a drained node.
    for (name, node) in cluster.nodes.iter().filter(|(_, node)| !node.drained) {
        for session in node.sessions.values() {
            let mut placed = within(&session.reserved, by)
                .filter(|path| *path != asking)
                .chain(within(&session.assigned, by));
            let Some(first) = placed.next() else { continue };
            let is_anchor = first != asking && whereabouts(cluster, first, true).anchor.is_some();
            if !is_anchor || found.replace(name).is_some() {
                return None;
            }
        }
    }
    found
}

/// The locations of all processes below a colocated supervisor.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Together {
    /// The processes in tree order.
    pub processes: Vec<(Path, Whereabouts)>,
    /// The position of each process in `processes`.
    pub at: BTreeMap<Path, usize>,
    /// The indexes in `processes` of those that run on an undrained node and are not about to leave it.
    pub running: BTreeSet<usize>,
    /// The indexes in `processes` of those that are not in `running`, but have a reservation on an undrained node.
    pub reserved: BTreeSet<usize>,
}

/// The location of a process, as it matters for placing the processes that are colocated with it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Whereabouts {
    /// The node on which the process runs or has a reservation, unless that node is drained.
    pub anchor: Option<Anchor>,
    /// The drained nodes on which the process still runs or has a reservation.
    pub left_on: BTreeSet<NodeName>,
    /// Whether the process still needs a node: it should run and does not yet, or it has to leave a drained node.
    pub is_to_come: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Anchor {
    Runs(NodeName),
    Reserved(NodeName),
}

impl Together {
    pub fn of(cluster: &Cluster, by: &Path) -> Self {
        let mut together = Self::default();
        for path in cluster
            .walk(by)
            .into_iter()
            .filter(|path| cluster.process(path).is_some())
        {
            together.at.insert(path.clone(), together.processes.len());
            together.processes.push((path.clone(), Whereabouts::default()));
            together.recount(cluster, &path);
        }
        together
    }

    /// Updates the location of one process.
    pub fn recount(&mut self, cluster: &Cluster, path: &Path) {
        let Some(&at) = self.at.get(path) else { return };
        let whereabouts = whereabouts(cluster, path, true);
        self.running.remove(&at);
        self.reserved.remove(&at);
        self.running
            .extend(matches!(whereabouts.anchor, Some(Anchor::Runs(_))).then_some(at));
        self.reserved
            .extend(matches!(whereabouts.anchor, Some(Anchor::Reserved(_))).then_some(at));
        self.processes[at].1 = whereabouts;
    }
}

/// Finds the nodes on which a colocated process runs or has a reservation. `is_other` is false for the process that is
/// being placed right now. Its own reservation and its run on a drained node are then ignored.
pub(crate) fn whereabouts(cluster: &Cluster, path: &Path, is_other: bool) -> Whereabouts {
    let Some(process) = cluster.process(path) else {
        return Whereabouts::default();
    };
    let place = if is_other {
        process.reservation.as_ref().map(|place| &place.node)
    } else {
        None
    };
    let (drained_reservation, place) = match place {
        Some(node) if is_drained(cluster, node) => (place, None),
        Some(_) | None => (None, place),
    };
    let staying = cluster
        .run(path)
        .filter(|run| is_other && returns(run.stopping))
        .map(|run| &run.node);
    let left_on = drained_reservation
        .into_iter()
        .chain(staying.filter(|node| is_drained(cluster, node)))
        .cloned()
        .collect();
    // A run whose process has a reservation on another node is about to leave.
    let is_staying = |run: &Run| place.is_none_or(|place| *place == run.node);
    let anchor = match &process.phase {
        ProcessPhase::Assigned(run) if returns(run.stopping) && !is_drained(cluster, &run.node) && is_staying(run) => {
            Some(Anchor::Runs(run.node.clone()))
        }
        ProcessPhase::Assigned(_) | ProcessPhase::Pending(_) | ProcessPhase::Down(_) => {
            place.cloned().map(Anchor::Reserved)
        }
    };
    let is_to_come = anchor.is_none() && is_to_run(cluster, path) && !has_its_last_run(cluster, path);
    Whereabouts {
        anchor,
        left_on,
        is_to_come,
    }
}
