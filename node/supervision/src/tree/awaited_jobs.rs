//! Runs a failed job again if other children wait for it. See `docs/jobs.md#run-a-migration-first`.
//!
//! With `retries = "unlimited"`, the pause before a retry is the job's `backoff`. While a child that names the job is
//! down, each second counts, so the pause is that of `recover`.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::message::{Difference, DifferenceKind};
use pando_protocol::spec::TreeSpec;

use crate::state::agenda::FollowUp;
use crate::state::cluster::{Cluster, Member, Process};
use crate::state::intensity::{delay, pseudo_random};
use crate::state::queries::{goes_on, is_meant_to_run};
use crate::state::subtree::entries_within;
use crate::state::transition::Transition;
use crate::tree::specs::SpecOrigin;
use crate::versions::APPLY_RUNS_FAILED_JOBS;

impl Transition<'_> {
    /// Shortens the pauses of the jobs that these members are or wait for, if a child misses such a job.
    pub(crate) fn hasten_retries(&mut self, changed: &BTreeSet<Path>) {
        let cluster = &*self.cluster;
        if cluster.index.links.dependents.is_empty() {
            return;
        }
        let mut jobs = BTreeSet::from_iter(changed.iter().filter(|job| cluster.is_job(job)).cloned());
        let mut waiting = Vec::from_iter(changed.iter().cloned());
        while let Some(path) = waiting.pop() {
            for named in cluster.named_in_after(&path) {
                if cluster.is_job(&named) && jobs.insert(named.clone()) {
                    waiting.push(named);
                }
            }
        }
        jobs.retain(|job| cluster.retry_pause(job).is_some());
        for job in jobs {
            let occasion = self.cluster.process(&job).and_then(Process::occasion);
            let earlier = occasion.map_or(0, |occasion| occasion.failures.saturating_sub(1));
            if let Some(pause) = recovery_pause(&self.cluster, &job, earlier)
                && self.cluster.retry_pause(&job) > Some(pause)
                && is_missed(&self.cluster, &job)
            {
                self.stop_waiting(&job);
                self.wait_for_node(&job, pause);
            }
        }
    }

    /// Runs the failed jobs of an applied spec again, and reviews the pauses that any new spec may shorten.
    pub(super) fn run_failed_jobs(&mut self, spec: &TreeSpec, origin: SpecOrigin) {
        if origin == SpecOrigin::Apply {
            for job in failed_jobs(&self.cluster, spec) {
                self.begin_occasion(job, None, Duration::ZERO);
            }
        }
        let own = spec.children().into_iter().map(|(path, _)| path);
        let known = own.chain(spec.policies.after.values().flatten().cloned());
        let pausing = known.filter(|job| self.cluster.retry_pause(job).is_some());
        self.agenda.add_each(FollowUp::AdvanceWaits, pausing);
    }
}

/// The pause before a job runs again after this many `earlier` retries, if a child that names it is down.
pub(crate) fn hastened_pause(cluster: &Cluster, job: &Path, earlier: u32) -> Option<Duration> {
    recovery_pause(cluster, job, earlier).filter(|_| is_missed(cluster, job))
}

fn recovery_pause(cluster: &Cluster, job: &Path, earlier: u32) -> Option<Duration> {
    let pace = cluster.policies(job)?.recovery_of(job)?;
    Some(delay(&pace.pauses(), earlier, pseudo_random(job, earlier.into())))
}

/// Whether a child that names this job in `after` should run, but is not healthy. A job is never down, so one that
/// waits for this job only passes the question on to the children that name it.
pub(crate) fn is_missed(cluster: &Cluster, job: &Path) -> bool {
    let mut seen = BTreeSet::from([job]);
    let mut jobs = vec![job];
    while let Some(job) = jobs.pop() {
        let holders = cluster.index.links.dependents.get(job).into_iter().flatten();
        for (path, member) in holders.flat_map(|holder| entries_within(&cluster.members, holder)) {
            if member.process().is_none() || cluster.healthy_run(path).is_some() || !is_meant_to_run(cluster, path) {
                continue;
            }
            if !cluster.is_job(path) {
                return true;
            }
            if seen.insert(path) {
                jobs.push(path);
            }
        }
    }
    false
}

/// Lists the failed jobs that will run again, unless the spec changes them anyway.
pub(super) fn add_failed_jobs(cluster: &Cluster, spec: &TreeSpec, found: &mut Vec<Difference>) {
    for job in failed_jobs(cluster, spec) {
        if found.iter().all(|one| one.path != *job) {
            found.push(Difference::new(job.clone(), DifferenceKind::Started));
        }
    }
}

/// The failed jobs of a tree that children of its spec wait for.
fn failed_jobs<'s>(cluster: &Cluster, spec: &'s TreeSpec) -> BTreeSet<&'s Path> {
    if !cluster.follows(APPLY_RUNS_FAILED_JOBS) {
        return BTreeSet::new();
    }
    let root = Path::root(&spec.name);
    let awaited = spec.policies.after.values().flatten();
    awaited
        .filter(|job| job.is_within(&root) && may_run_again(cluster, job))
        .collect()
}

fn may_run_again(cluster: &Cluster, job: &Path) -> bool {
    let has_failed = cluster.member(job).is_some_and(Member::has_failed_alone) && !cluster.is_excused(job);
    cluster.is_job(job)
        && !cluster.is_cron_job(job)
        && goes_on(cluster, job)
        && (has_failed || cluster.retry_pause(job).is_some())
}
