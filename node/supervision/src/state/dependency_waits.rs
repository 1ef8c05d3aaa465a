//! The runs that wait for a dependency. `tree/dependencies.rs` has the rules.

use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use pando_protocol::ids::{Incarnation, Path};
use serde::{Deserialize, Serialize};

/// All dependency waits. A dependency has one only while runs wait for it, or while a trial start tests it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DependencyWaits {
    by_dependency: OrdMap<Path, DependencyWait>,
    waiting: OrdMap<Path, (Duration, Path)>,
    /// The queue of waiting children for each dependency. Derived from `waiting`.
    lines: OrdMap<Path, OrdSet<(Duration, Path)>>,
    /// Derived from `by_dependency`.
    timers: OrdSet<(Duration, Path)>,
}

/// The wait for one dependency. It lets the children that depend on that member start one after the other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DependencyWait {
    /// When the first child began to wait.
    pub since: Duration,
    /// The trial start: the run that tests the dependency before the others start, and the time at which it was
    /// released.
    pub trial_start: Option<(Path, Incarnation, Duration)>,
    /// Whether a trial start has succeeded since the last crash or outage.
    pub is_proven: bool,
    /// No child starts before this time.
    pub opens: Duration,
    /// The cluster time at which the rules must check this wait again.
    pub wake: Option<Duration>,
}

/// Whether a run waits for its dependencies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DependencyStage {
    /// The run has no dependencies.
    #[default]
    NoDependencies,
    /// The run has its node and its slots, but its runner does not know about it yet.
    Waiting,
    /// The run may start, and its delay is over.
    Passed,
}

impl DependencyWaits {
    /// The waits, by the path of the dependency.
    pub fn by_dependency(&self) -> &OrdMap<Path, DependencyWait> {
        &self.by_dependency
    }

    /// For each waiting child: the end of its backoff, and the dependency that it waits for.
    pub fn waiting(&self) -> &OrdMap<Path, (Duration, Path)> {
        &self.waiting
    }

    /// The queue of waiting children for each dependency.
    pub(crate) fn lines(&self) -> &OrdMap<Path, OrdSet<(Duration, Path)>> {
        &self.lines
    }

    /// The times at which the rules must wake up, each with its member.
    pub(crate) fn timers(&self) -> &OrdSet<(Duration, Path)> {
        &self.timers
    }

    /// Replaces or removes the wait for a dependency, and returns the former one.
    pub(crate) fn set_wait(&mut self, at: &Path, wait: Option<DependencyWait>) -> Option<DependencyWait> {
        let former = self.by_dependency.remove(at);
        if let Some(wake) = former.as_ref().and_then(|wait| wait.wake) {
            self.timers.remove(&(wake, at.clone()));
        }
        if let Some(wait) = wait {
            self.timers.extend(wait.wake.map(|wake| (wake, at.clone())));
            self.by_dependency.insert(at.clone(), wait);
        }
        former
    }

    /// The wait for a dependency, for a change that leaves its timer alone. A missing wait is created and begins `now`.
    pub(crate) fn open(&mut self, at: &Path, now: Duration) -> &mut DependencyWait {
        self.by_dependency
            .entry(at.clone())
            .or_insert_with(|| DependencyWait { since: now, ..DependencyWait::default() })
    }

    pub(crate) fn stop_timer(&mut self, at: &Path) {
        self.set_wait(at, self.by_dependency.get(at).map(|wait| DependencyWait { wake: None, ..wait.clone() }));
    }

    pub(crate) fn join(&mut self, child: Path, not_before: Duration, wait: Path) {
        self.lines.entry(wait.clone()).or_default().insert((not_before, child.clone()));
        self.waiting.insert(child, (not_before, wait));
    }

    /// Removes a child from its queue. Returns the end of its backoff and the dependency that it waited for.
    pub(crate) fn leave(&mut self, child: &Path) -> Option<(Duration, Path)> {
        let (not_before, wait) = self.waiting.remove(child)?;
        let line = self.lines.get_mut(&wait)?;
        line.remove(&(not_before, child.clone()));
        if line.is_empty() {
            self.lines.remove(&wait);
        }
        Some((not_before, wait))
    }

    pub(crate) fn first_in_line(&self, wait: &Path) -> Option<(Duration, Path)> {
        self.lines.get(wait)?.get_min().cloned()
    }
}
