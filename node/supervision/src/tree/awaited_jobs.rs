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
use crate::state::cluster::{Cluster, Member};
use crate::state::intensity::{delay, pseudo_random};
use crate::state::queries::{goes_on, is_meant_to_run};
use crate::state::subtree::entries_within;
use crate::state::transition::Transition;
use crate::versions::APPLY_RUNS_FAILED_JOBS;

impl Transition<'_> {
    /// Shortens the pauses of the jobs that these members name, or are, if a child that names such a job is down.
    pub(crate) fn hasten_retries(&mut self, changed: &BTreeSet<Path>) {
        let cluster = &*self.cluster;
        if cluster.index.links.dependents.is_empty() {
            return;
        }
        let named = changed.iter().flat_map(|path| cluster.named_in_after(path));
        let mut jobs: BTreeSet<Path> = named.filter(|job| cluster.retry_pause(job).is_some()).collect();
        jobs.extend(changed.iter().filter(|job| cluster.retry_pause(job).is_some()).cloned());
        for job in jobs {
            let occasion = self.cluster.process(&job).and_then(|process| process.occasion());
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

    /// Runs the jobs that [`add_failed_jobs`] has listed, and reviews the pauses that the new spec may shorten.
    pub(super) fn run_failed_jobs(&mut self, spec: &TreeSpec, differences: &[Difference]) {
        for one in differences.iter().filter(|one| one.what == DifferenceKind::Started) {
            if may_run_again(&self.cluster, &one.path) {
                self.begin_occasion(&one.path, None, Duration::ZERO);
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

/// Whether a child that names this job in `after` should run, but is not healthy. A cron job is never missed.
pub(crate) fn is_missed(cluster: &Cluster, job: &Path) -> bool {
    let holders = cluster.index.links.dependents.get(job).into_iter().flatten();
    let mut children = holders.flat_map(|holder| entries_within(&cluster.members, holder));
    children.any(|(path, member)| {
        member.process().is_some()
            && path != job
            && cluster.healthy_run(path).is_none()
            && !cluster.is_cron_job(path)
            && is_meant_to_run(cluster, path)
    })
}

/// Adds the failed jobs that children of this spec wait for, and that the spec does not change anyway.
pub(super) fn add_failed_jobs(cluster: &Cluster, spec: &TreeSpec, found: &mut Vec<Difference>) {
    if !cluster.follows(APPLY_RUNS_FAILED_JOBS) {
        return;
    }
    let root = Path::root(&spec.name);
    for job in BTreeSet::from_iter(spec.policies.after.values().flatten()) {
        if job.is_within(&root) && may_run_again(cluster, job) && found.iter().all(|one| one.path != *job) {
            found.push(Difference::new(job.clone(), DifferenceKind::Started));
        }
    }
}

fn may_run_again(cluster: &Cluster, job: &Path) -> bool {
    let has_failed = cluster.member(job).is_some_and(Member::has_failed_alone) && !cluster.is_excused(job);
    cluster.is_job(job)
        && !cluster.is_cron_job(job)
        && goes_on(cluster, job)
        && (has_failed || cluster.retry_pause(job).is_some())
}
