//! What was counted of the members already in this change: a thousand that are placed in one go would count the same thousand
//! siblings a thousand times.
//!
//! [`Change::member`] notes each member that changes, and that is looked at again before the next answer. A supervisor or a node that
//! changes voids everything. Nothing of this is state: it begins empty with each change, on every voter.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::Path;

use crate::placement::colocation::{Together, colocated_by};
use crate::state::change::Change;
use crate::state::cluster::Cluster;

/// The state, and what was counted of it where that is known.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub(crate) cluster: &'a Cluster,
    counted: Option<&'a Counted>,
}

impl<'a> From<&'a Cluster> for View<'a> {
    fn from(cluster: &'a Cluster) -> Self {
        Self { cluster, counted: None }
    }
}

impl Change<'_> {
    /// The state as it is now.
    pub fn view(&self) -> View<'_> {
        View { cluster: self.cluster, counted: Some(&self.counted) }
    }
}

impl View<'_> {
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
pub(crate) struct Counted(RefCell<Known>);

#[derive(Default)]
struct Known {
    /// By the supervisor that asks for it.
    together: BTreeMap<Path, Together>,
    /// Processes that changed since.
    changed: BTreeSet<Path>,
}

impl Counted {
    /// A process changed.
    pub fn note(&mut self, process: &Path) {
        let known = self.0.get_mut();
        if !known.together.is_empty() {
            known.changed.insert(process.clone());
        }
    }

    /// So much changed that all is to be counted again.
    pub fn void(&mut self) {
        let known = self.0.get_mut();
        if !known.together.is_empty() {
            *known = Known::default();
        }
    }

    /// Whether all that was counted is what would be counted now.
    pub fn is_true(&mut self, cluster: &Cluster) -> bool {
        let known = self.0.get_mut();
        known.catch_up(cluster);
        known.together.iter().all(|(by, together)| *together == Together::of(cluster, by))
    }
}

impl Known {
    fn catch_up(&mut self, cluster: &Cluster) {
        while let Some(path) = self.changed.pop_first() {
            if let Some(together) = colocated_by(cluster, &path).and_then(|by| self.together.get_mut(&by)) {
                together.recount(cluster, &path);
            }
        }
    }
}
