//! Decides what a node must say about a run, before a change that restarts nothing counts as done.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::deploy::HIDDEN;
use pando_protocol::ids::Path;
use pando_protocol::live::{LiveRun, RecheckResult};
use pando_protocol::message::{Changed, DifferenceKind};
use pando_protocol::spec::TreeSpec;
use tokio::time::Instant;

use crate::commands::reload::REACTION;
use crate::waiting::unchecked::awaited_children;

/// The words before and after the paths of the runs for which something is missing.
pub type Lack = (&'static str, &'static str);

pub const NO_ANSWER: Lack = ("no node has answered for", "; see `pando status`");
const OLD_SPEC: Lack = ("the spec has not reached the node of", "; see `pando status`");
const NO_FILES: Lack = (
    "the new files are not installed for",
    "; the node keeps trying, and its log says why",
);
const RELOADING: Lack = ("the reload has not ended for", "; see `pando logs`");
const NO_RESULT: Lack = ("the new readiness check has no result for", "");

/// What the wait expects of the runs of one process, pool or template.
pub struct Expectation {
    /// Whether the wait fails if a node stays silent.
    pub needs_answer: bool,
    /// Whether this deploy makes the runs reload.
    reloads: bool,
    /// Whether the wait lasts while a run says that it reloads.
    pub awaits_reload: bool,
    awaits_check: bool,
    /// The hash of the new settings, if that is known.
    hash: Option<u64>,
}

impl Expectation {
    /// Leaves out the children of which the wait expects nothing.
    pub fn of_all(spec: &TreeSpec, changed: &Changed) -> BTreeMap<Path, Self> {
        // An apply that changes nothing may repeat one that has failed.
        let may_repeat = changed.differences.is_empty();
        let new_files = and_above(with_new(changed, "files"));
        let new_checks = and_above(with_new_check(changed));
        let mut all = BTreeMap::new();
        for (child, process) in awaited_children(spec, &Path::root(&spec.name)) {
            let options = &process.checks().ready;
            let has_files = !process.reloaded_files.is_empty();
            let is_repeated = options.recheck.is_some();
            let reloads = has_files && new_files.contains(&child);
            let awaits_check = is_repeated && (may_repeat || new_checks.contains(&child));
            let awaits_reload = reloads || (has_files && may_repeat);
            // A job that runs keeps its old spec.
            let knows_hash = process.job.is_none() && options.headers.values().all(|value| value != HIDDEN);
            let expectation = Self {
                needs_answer: awaits_reload || awaits_check,
                reloads,
                awaits_reload,
                awaits_check,
                hash: knows_hash.then(|| process.settings_hash()),
            };
            // An earlier deploy may have changed the files.
            if has_files || awaits_check {
                all.insert(child, expectation);
            }
        }
        all
    }
}

/// The members that keep running with a changed readiness check.
pub fn with_new_check(changed: &Changed) -> impl Iterator<Item = &Path> {
    with_new(changed, "ready")
}

fn with_new<'c>(changed: &'c Changed, key: &'static str) -> impl Iterator<Item = &'c Path> {
    let differences = changed.differences.iter();
    differences
        .filter(move |one| one.what == DifferenceKind::Changed && one.keys.iter().any(|own| own == key))
        .map(|one| &one.path)
}

/// The path, and then those of the supervisors above it.
pub fn upwards(path: &Path) -> impl Iterator<Item = Path> {
    std::iter::successors(Some(path.clone()), Path::parent)
}

/// A change is listed for each worker, but the spec has only their pool.
pub fn and_above<'p>(paths: impl Iterator<Item = &'p Path>) -> BTreeSet<Path> {
    paths.flat_map(upwards).collect()
}

/// How far a run has come, by the last answer of its node.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum Progress {
    #[default]
    NoAnswer,
    Missing(Lack),
    /// Nothing is missing. This holds the result of the readiness check, if one was expected and the node tells it.
    Done(Option<Result<(), String>>),
}

/// Follows the answers about one run.
#[derive(Default)]
pub struct RunWatch {
    pub progress: Progress,
    /// When the node has first said that the files are installed.
    installed_at: Option<Instant>,
}

impl RunWatch {
    pub fn is_done(&self) -> bool {
        matches!(self.progress, Progress::Done(_))
    }

    /// Takes the answer to a question that was sent at the time `asked`.
    pub fn take_answer(&mut self, expected: &Expectation, live: &LiveRun, asked: Instant) {
        self.progress = self.judge(expected, live, asked);
    }

    fn judge(&mut self, expected: &Expectation, live: &LiveRun, asked: Instant) -> Progress {
        if expected
            .hash
            .zip(live.settings_hash)
            .is_some_and(|(new, known)| new != known.0)
        {
            return Progress::Missing(OLD_SPEC);
        }
        if live.awaits_files {
            return Progress::Missing(NO_FILES);
        }
        let installed_at = *self.installed_at.get_or_insert_with(Instant::now);
        let may_still_react = expected.reloads && asked < installed_at + REACTION;
        if may_still_react || (expected.awaits_reload && live.reloading) {
            return Progress::Missing(RELOADING);
        }
        match live.recheck.as_ref().filter(|_| expected.awaits_check) {
            None => Progress::Done(None),
            Some(RecheckResult::Pending) => Progress::Missing(NO_RESULT),
            Some(RecheckResult::Passed) => Progress::Done(Some(Ok(()))),
            Some(RecheckResult::Failed(why)) => Progress::Done(Some(Err(why.clone()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_of_the_old_check_does_not_count_for_the_new_one() {
        let expected = Expectation {
            needs_answer: true,
            reloads: false,
            awaits_reload: false,
            awaits_check: true,
            hash: Some(2),
        };
        for (settings_hash, recheck, progress) in [
            (Some(1), Some(RecheckResult::Passed), Progress::Missing(OLD_SPEC)),
            (Some(2), Some(RecheckResult::Pending), Progress::Missing(NO_RESULT)),
            (Some(2), Some(RecheckResult::Passed), Progress::Done(Some(Ok(())))),
            (None, None, Progress::Done(None)),
        ] {
            let live = LiveRun {
                settings_hash: settings_hash.map(pando_protocol::live::SettingsHash),
                recheck,
                ..LiveRun::default()
            };
            assert_eq!(RunWatch::default().judge(&expected, &live, Instant::now()), progress);
        }
    }
}
