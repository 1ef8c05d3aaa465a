//! Where the children of a colocated supervisor are.
//!
//! Placing a thousand of them must not count the same siblings a thousand times, so one command caches the count. A
//! process that changes is counted again, and a supervisor or node that changes clears the cache. The cache is no state.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::{NodeName, Path};

use crate::state::cluster::{Cluster, ProcessPhase, Run};
use crate::state::groups::colocated_by;
use crate::state::queries::{has_its_last_run, is_drained, is_to_run, returns};
use crate::state::subtree::within;

/// The state, and what was counted of it where that is known.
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
    /// Asks how those stand that a supervisor keeps together.
    pub(crate) fn together<T>(self, by: &Path, ask: impl FnOnce(&Together) -> T) -> T {
        let Some(counted) = self.counted else { return ask(&Together::of(self.cluster, by)) };
        let mut known = counted.0.borrow_mut();
        known.catch_up(self.cluster);
        ask(known.together.entry(by.clone()).or_insert_with(|| Together::of(self.cluster, by)))
    }
}

/// What was counted in a change.
#[derive(Default)]
pub(crate) struct ColocationCache(RefCell<CachedCounts>);

#[derive(Default)]
struct CachedCounts {
    /// By the supervisor that asks for it.
    together: BTreeMap<Path, Together>,
    /// Processes that changed since.
    changed: BTreeSet<Path>,
}

impl ColocationCache {
    /// A process changed.
    pub fn note(&mut self, process: &Path) {
        let known = self.0.get_mut();
        if !known.together.is_empty() {
            known.changed.insert(process.clone());
        }
    }

    /// So much changed that all is to be counted again.
    pub fn clear(&mut self) {
        let known = self.0.get_mut();
        if !known.together.is_empty() {
            *known = CachedCounts::default();
        }
    }

    /// Whether all that was counted is what would be counted now.
    pub fn is_true(&mut self, cluster: &Cluster) -> bool {
        let known = self.0.get_mut();
        known.catch_up(cluster);
        known.together.iter().all(|(by, together)| *together == Together::of(cluster, by))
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

/// The anchor in the usual case that one node has all runs and places below `by`. It is found without a look at each member.
/// `None` says nothing: the caller has to count.
pub(crate) fn only_node<'a>(cluster: &'a Cluster, by: &Path, asking: &Path) -> Option<&'a NodeName> {
    let mut found = None;
    // A drained node is never an anchor.
    for (name, node) in cluster.nodes.iter().filter(|(_, node)| !node.drained) {
        for session in node.sessions.values() {
            let mut placed =
                within(&session.reserved, by).filter(|path| *path != asking).chain(within(&session.assigned, by));
            let Some(first) = placed.next() else { continue };
            let is_anchor = first != asking && whereabouts(cluster, first, true).anchor.is_some();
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
    pub processes: Vec<(Path, Whereabouts)>,
    /// Where each stands there.
    pub at: BTreeMap<Path, usize>,
    /// Those that run where they can stay.
    pub running: BTreeSet<usize>,
    /// Those that have places.
    pub kept: BTreeSet<usize>,
}

/// How a process stands, for the others that stay together with it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Whereabouts {
    /// Where it is, or has a place: a node that is not drained.
    pub anchor: Option<Anchor>,
    /// The drained nodes that it runs on, or goes back to.
    pub left_on: BTreeSet<NodeName>,
    /// It is to run and does not yet, or has to leave a drained node and starts again.
    pub is_to_come: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Anchor {
    Runs(NodeName),
    Kept(NodeName),
}

impl Together {
    pub fn of(cluster: &Cluster, by: &Path) -> Self {
        let mut together = Self::default();
        for path in cluster.walk(by).into_iter().filter(|path| cluster.process(path).is_some()) {
            together.at.insert(path.clone(), together.processes.len());
            together.processes.push((path.clone(), Whereabouts::default()));
            together.recount(cluster, &path);
        }
        together
    }

    /// Looks at a process again.
    pub fn recount(&mut self, cluster: &Cluster, path: &Path) {
        let Some(&at) = self.at.get(path) else { return };
        let whereabouts = whereabouts(cluster, path, true);
        self.running.remove(&at);
        self.kept.remove(&at);
        self.running.extend(matches!(whereabouts.anchor, Some(Anchor::Runs(_))).then_some(at));
        self.kept.extend(matches!(whereabouts.anchor, Some(Anchor::Kept(_))).then_some(at));
        self.processes[at].1 = whereabouts;
    }
}

/// How a process stands for the others; or, where it asks itself where it could go, without its own place.
pub(crate) fn whereabouts(cluster: &Cluster, path: &Path, is_other: bool) -> Whereabouts {
    let Some(process) = cluster.process(path) else { return Whereabouts::default() };
    let place = process.reservation.as_ref().map(|place| &place.node).filter(|_| is_other);
    let (drained_reservation, place) = match place {
        Some(node) if is_drained(cluster, node) => (place, None),
        Some(_) | None => (None, place),
    };
    let staying = cluster.run(path).filter(|run| is_other && returns(run.stopping)).map(|run| &run.node);
    let left_on =
        drained_reservation.into_iter().chain(staying.filter(|node| is_drained(cluster, node))).cloned().collect();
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
    Whereabouts { anchor, left_on, is_to_come }
}
