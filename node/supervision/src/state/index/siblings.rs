//! Finds the child that a supervisor waits for, such as the first that is not ready.
//! This avoids a scan of all its children after each change.
//!
//! Each search keeps a set of *candidates*, the children that may match. At first these are all children. A search
//! drops each candidate that does not match, and a child becomes a candidate again when it changes. The result is
//! always that of a scan of all children, so snapshots need not store the candidates.

use std::collections::BTreeSet;

use imbl::{OrdMap, OrdSet};
use pando_protocol::ids::{NodeName, Path, SessionId};

use crate::instrumentation::count_visit;
use crate::state::cluster::{Cluster, Group};
use crate::state::queries::{is_finished, is_settled};
use crate::state::subtree::{name_below, within};
use crate::state::transition::Transition;
use crate::state::working_state::WorkingState;

/// For a supervisor with up to this many children, scanning them all is cheaper than caching which ones may match.
const FEW: usize = 12;

/// The kind of child that a search looks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sought {
    /// The first child that keeps the later members of its group from starting, usually because it is not ready yet.
    FirstUnsettled,
    /// The last child that is not down.
    LastUp,
    /// A significant child that has not finished.
    Unfinished,
}

impl Sought {
    const ALL: [Self; 3] = [Self::FirstUnsettled, Self::LastUp, Self::Unfinished];

    fn matches(self, cluster: &Cluster, child: &Path) -> bool {
        cluster.member(child).is_some_and(|member| match self {
            Self::FirstUnsettled => !is_settled(cluster, child),
            Self::LastUp => !member.is_down(),
            Self::Unfinished => member.significant && !member.removed && !is_finished(member),
        })
    }
}

/// A cache that speeds up repeated searches among the children of a supervisor. For each supervisor and kind of search,
/// it holds the positions of the children that no earlier search has ruled out.
#[derive(Clone, Default)]
pub(crate) struct Candidates {
    searches: OrdMap<(Path, Sought), OrdSet<usize>>,
    /// A cache for finding the next child to stop on a node that shuts down. For each supervisor and session, it holds
    /// the positions of the children that may still have a run in that session. Positions are only ever removed, so
    /// clear the cache if such a session gains a run.
    pub shutdowns: OrdMap<Path, OrdMap<SessionId, OrdSet<usize>>>,
}

impl Candidates {
    /// Drops the cached search results of a supervisor that is gone or has a new list of children.
    pub fn forget(&mut self, supervisor: &Path) {
        self.shutdowns.remove(supervisor);
        for sought in Sought::ALL {
            self.searches.remove(&(supervisor.clone(), sought));
        }
    }

    /// Checks the invariant that the cache has not ruled out any child that a search should find.
    pub(super) fn check(&self, cluster: &Cluster) -> Result<(), String> {
        for ((path, sought), candidates) in &self.searches {
            let children = &cluster
                .supervisor(path)
                .ok_or_else(|| format!("{path} is gone and has candidates"))?
                .children;
            for (position, id) in children.positions().zip(children.iter()) {
                if !candidates.contains(&position) && sought.matches(cluster, &path.child(id)) {
                    return Err(format!("a search for {sought:?} would miss {path}/{id}"));
                }
            }
        }
        Ok(())
    }
}

impl WorkingState<'_> {
    /// The last child of a supervisor that has a run, at or below it, under this session. The session must be shutting
    /// down.
    pub fn last_child_on(&mut self, path: &Path, node: &NodeName, id: SessionId) -> Option<Path> {
        let children = self.supervisor(path)?.children.clone();
        let runs = self.session(node, id)?.assigned.clone();
        let all = || {
            within(&runs, path)
                .inspect(|_| count_visit())
                .filter_map(|run| children.position(name_below(run, path)?))
                .collect()
        };
        let candidates = self
            .0
            .index
            .siblings
            .shutdowns
            .entry(path.clone())
            .or_default()
            .entry(id)
            .or_insert_with(all);
        loop {
            let child = children.at(*candidates.get_max()?).map(|id| path.child(id));
            if child
                .as_ref()
                .is_some_and(|child| within(&runs, child).next().is_some())
            {
                return child;
            }
            candidates.remove_max();
        }
    }
}

impl Cluster {
    /// Finds the child of the supervisor at `path` that `sought` describes, such as the first that is not ready. It
    /// skips the children that earlier searches have ruled out, but does not update that cache. So call it only between
    /// commands, as reports do, when the cache is up to date.
    pub(crate) fn peek_child(&self, path: &Path, sought: Sought) -> Option<Path> {
        let children = &self.supervisor(path)?.children;
        let mut ids: Box<dyn DoubleEndedIterator<Item = _>> =
            match self.index.siblings.searches.get(&(path.clone(), sought)) {
                Some(candidates) => Box::new(candidates.iter().filter_map(|position| children.at(*position))),
                None => Box::new(children.iter()),
            };
        let matching = |id| Some(path.child(id)).filter(|child| sought.matches(self, child));
        if sought == Sought::LastUp {
            ids.rev().find_map(matching)
        } else {
            ids.find_map(matching)
        }
    }
}

impl Transition<'_> {
    /// Searches the children of the supervisor at `path`.
    pub fn find_child(&mut self, path: &Path, sought: Sought) -> Option<Path> {
        let children = self.cluster.supervisor(path)?.children.clone();
        if children.len() <= FEW {
            let matching = |id| Some(path.child(id)).filter(|child| self.is_sought(child, sought));
            let mut found = children.iter().filter_map(matching);
            return if sought == Sought::LastUp {
                found.next_back()
            } else {
                found.next()
            };
        }
        self.update_candidates();
        let key = (path.clone(), sought);
        let mut candidates = self
            .cluster
            .0
            .index
            .siblings
            .searches
            .remove(&key)
            .unwrap_or_else(|| children.positions().collect());
        let found = loop {
            let next = if sought == Sought::LastUp {
                candidates.get_max()
            } else {
                candidates.get_min()
            };
            let Some(&position) = next else { break None };
            let child = children.at(position).map(|id| path.child(id));
            if child.as_ref().is_some_and(|child| self.is_sought(child, sought)) {
                break child;
            }
            candidates.remove(&position);
        };
        self.cluster.0.index.siblings.searches.insert(key, candidates);
        found
    }

    fn is_sought(&mut self, child: &Path, sought: Sought) -> bool {
        let depends_on_children = sought == Sought::FirstUnsettled
            && self
                .cluster
                .supervisor(child)
                .is_some_and(|below| below.group() == Some(&Group::Settled))
            && self.cluster.member(child).is_some_and(|member| !member.removed);
        if depends_on_children {
            self.find_child(child, sought).is_some()
        } else {
            sought.matches(&self.cluster, child)
        }
    }

    /// Puts each changed member, and each supervisor above it, back into the cached sets of children that searches must
    /// check. An earlier search may have ruled the member out, but it may match now.
    pub(super) fn update_candidates(&mut self) {
        if self.cluster.index.siblings.searches.is_empty() {
            return self.stale.unsearched.clear();
        }
        let mut changed: BTreeSet<Path> = self.stale.unsearched.drain(..).collect();
        while let Some(path) = changed.pop_last() {
            let Some(parent) = path.parent() else { continue };
            for sought in Sought::ALL {
                let key = (parent.clone(), sought);
                if self.cluster.index.siblings.searches.contains_key(&key)
                    && let Some(position) = self
                        .cluster
                        .supervisor(&parent)
                        .and_then(|above| above.children.position(path.name()))
                {
                    self.cluster
                        .0
                        .index
                        .siblings
                        .searches
                        .entry(key)
                        .or_default()
                        .insert(position);
                }
            }
            changed.insert(parent);
        }
    }
}
