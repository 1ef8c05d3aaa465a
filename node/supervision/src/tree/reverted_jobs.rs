//! Handles the old version of a job, which a revert runs again.
//! An old migration often fails on a newer database, and that must not block the way back. So a job is *excused* if it
//! had succeeded for the restored spec.

use std::collections::BTreeMap;

use pando_protocol::ids::{Path, TreeName};
use pando_protocol::spec::{ProcessSpec, TreeSpec, Work};

use crate::state::cluster::{JobExcuse, Member, Process};
use crate::state::policies::has_succeeded;
use crate::state::transition::Transition;
use crate::tree::jobs::has_new_work;
use crate::versions::EXCUSE_REVERTED_JOBS;

/// A spec remembers the success of this many jobs, so that it still fits into one record of a snapshot.
const MOST_REMEMBERED: usize = 1_000;

impl Transition<'_> {
    /// Records that a job without a schedule has succeeded for the current spec.
    pub fn remember_success(&mut self, job: &Path) {
        if self.cluster.follows(EXCUSE_REVERTED_JOBS) {
            self.cluster.edit_current_spec(&job.tree(), |kept| {
                if kept.succeeded_jobs.len() < MOST_REMEMBERED {
                    kept.succeeded_jobs.insert(job.clone());
                }
            });
        }
    }

    /// Call this before `new` replaces the current spec. A job whose work did not change has not run for the current
    /// spec, so its earlier success is recorded now. A job that gets new work loses its excuse.
    pub fn review_jobs_before(&mut self, new: &TreeSpec) {
        if !self.cluster.follows(EXCUSE_REVERTED_JOBS) {
            return;
        }
        let Some(old) = self.cluster.trees.get(&new.name).cloned() else {
            return;
        };
        let new_jobs = plain_jobs(new);
        for (path, spec) in plain_jobs(&old) {
            let job = self.cluster.process(&path).and_then(|process| process.job.as_ref());
            let has_excuse = job.is_some_and(|job| job.excuse != JobExcuse::None);
            if has_excuse || self.cluster.member(&path).is_some_and(is_done) {
                self.remember_success(&path);
            }
            if has_excuse && new_jobs.get(&path).is_none_or(|new| has_new_work(spec, new)) {
                self.job(&path).excuse = JobExcuse::None;
            }
        }
    }

    /// Call this after a revert has restored a spec.
    pub fn excuse_jobs(&mut self, tree: &TreeName) {
        let jobs = self.cluster.current_spec(tree).map(|kept| kept.succeeded_jobs.clone());
        for path in jobs.unwrap_or_default() {
            if !self.cluster.is_job(&path) {
                continue;
            }
            let excuse = match self.cluster.member(&path) {
                Some(member) if member.has_failed_alone() => JobExcuse::Used,
                Some(member) if !is_done(member) => JobExcuse::Granted,
                Some(_) | None => continue,
            };
            self.member_for_review(&path);
            self.job(&path).excuse = excuse;
        }
    }
}

fn is_done(member: &Member) -> bool {
    member.process().is_some_and(Process::has_finished) && has_succeeded(member)
}

/// The jobs of a spec that have no schedule.
pub(super) fn plain_jobs(spec: &TreeSpec) -> BTreeMap<Path, &ProcessSpec> {
    let jobs = spec
        .children()
        .into_iter()
        .filter_map(|(path, child)| match &child.work {
            Work::Process(process) if process.job.is_some() && process.cron().is_none() => {
                Some((path, process.as_ref()))
            }
            Work::Process(_) | Work::Pool(_) | Work::Supervisor(_) => None,
        });
    jobs.collect()
}
