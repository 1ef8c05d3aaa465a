//! Stores the runs that wait for a dependency. `tree/dependencies.rs` has the rules.

use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use pando_protocol::ids::{Incarnation, Path};
use serde::{Deserialize, Serialize};

/// The state of all runs that wait for a dependency. A dependency has an entry only while runs wait for it, or while
/// one run has started ahead of the others to test it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DependencyWaits {
    by_dependency: OrdMap<Path, DependencyWait>,
    waiting: OrdMap<Path, (Duration, Path)>,
    /// The queue of waiting children for each dependency. Derived from `waiting`.
    lines: OrdMap<Path, OrdSet<(Duration, Path)>>,
    /// Derived from `by_dependency`.
    timers: OrdSet<(Duration, Path)>,
    /// For each child that tests dependencies: their paths. Derived from `by_dependency`.
    #[serde(skip)]
    canaries: OrdMap<Path, OrdSet<Path>>,
}

/// The state that lets the children that wait for one dependency start gradually. One child starts first, and the
/// others follow if it stays up.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DependencyWait {
    /// When the first child began to wait.
    pub since: Duration,
    /// The run that starts ahead of the other waiting children to test whether the dependency works. The values are its
    /// path, its incarnation and the time at which it was allowed to start.
    pub canary: Option<(Path, Incarnation, Duration)>,
    /// Whether a child that started first to test the dependency has stayed up, so that the others need no such test.
    /// It is reset if a dependent child crashes or the dependency becomes unavailable.
    pub is_proven: bool,
    /// No child starts before this time.
    pub opens: Duration,
    /// The cluster time at which to check again whether a child that waits for this dependency may start.
    pub wake: Option<Duration>,
}

/// Whether a run waits for its dependencies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DependencyStage {
    /// The run has no dependencies.
    #[default]
    NoDependencies,
    /// The run waits for a dependency. It has its node and its slots, but that node is not told to start it yet.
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

    /// The times at which to check again whether waiting children may start, each with the path of their dependency.
    pub(crate) fn timers(&self) -> &OrdSet<(Duration, Path)> {
        &self.timers
    }

    /// The dependencies for which `child` is the canary.
    pub(crate) fn tested_by<'a>(&'a self, child: &'a Path) -> impl Iterator<Item = &'a Path> {
        self.canaries.get(child).into_iter().flatten()
    }

    /// Replaces or removes the wait for a dependency, and returns the former one.
    pub(crate) fn set_wait(&mut self, at: &Path, wait: Option<DependencyWait>) -> Option<DependencyWait> {
        let former = self.by_dependency.remove(at);
        if let Some(wake) = former.as_ref().and_then(|wait| wait.wake) {
            self.timers.remove(&(wake, at.clone()));
        }
        if let Some((child, ..)) = former.as_ref().and_then(|wait| wait.canary.as_ref()) {
            self.forget_canary(child, at);
        }
        if let Some(wait) = wait {
            if let Some((child, ..)) = &wait.canary {
                self.canaries.entry(child.clone()).or_default().insert(at.clone());
            }
            self.timers.extend(wait.wake.map(|wake| (wake, at.clone())));
            self.by_dependency.insert(at.clone(), wait);
        }
        former
    }

    /// Ends the test of the dependency `at`, if `child` is its canary. Returns whether it was.
    pub(crate) fn end_canary(&mut self, at: &Path, child: &Path) -> bool {
        let Some(wait) = self.by_dependency.get_mut(at) else {
            return false;
        };
        let has_ended = wait.canary.take_if(|(canary, ..)| canary == child).is_some();
        if has_ended {
            self.forget_canary(child, at);
        }
        has_ended
    }

    fn forget_canary(&mut self, child: &Path, at: &Path) {
        let Some(tested) = self.canaries.get_mut(child) else {
            return;
        };
        tested.remove(at);
        if tested.is_empty() {
            self.canaries.remove(child);
        }
    }

    /// Mutable access to the state shared by the children that wait for the dependency `at`. If there is none, this
    /// creates one that begins `now`. Do not change its `wake` or `canary` through the result, because the
    /// derived indexes would keep the old values.
    pub(crate) fn open(&mut self, at: &Path, now: Duration) -> &mut DependencyWait {
        self.by_dependency.entry(at.clone()).or_insert_with(|| DependencyWait {
            since: now,
            ..DependencyWait::default()
        })
    }

    pub(crate) fn stop_timer(&mut self, at: &Path) {
        self.set_wait(
            at,
            self.by_dependency.get(at).map(|wait| DependencyWait {
                wake: None,
                ..wait.clone()
            }),
        );
    }

    pub(crate) fn join(&mut self, child: Path, not_before: Duration, wait: Path) {
        self.lines
            .entry(wait.clone())
            .or_default()
            .insert((not_before, child.clone()));
        self.waiting.insert(child, (not_before, wait));
    }

    /// Removes a child from the queue of its dependency. Returns the end of its backoff and that dependency's path.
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
