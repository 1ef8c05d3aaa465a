//! Defines the stored state of a job. `tree/jobs.rs` and `endings/jobs.rs` have the rules.

use std::time::Duration;

use pando_protocol::added;
use pando_protocol::ids::Path;
use serde::{Deserialize, Serialize};

use super::{Cluster, Process, ProcessPhase, Stage};
use crate::state::dependency_waits::DependencyStage;
use crate::state::schedules::Schedule;

/// The progress and the results of a job. Times in `u64` are wall-clock milliseconds since the Unix epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobState {
    /// What has triggered the job's current run: its schedule, its supervisor or an operator. If this is set while the
    /// process is down, the job was stopped before it could complete that run.
    pub occasion: Option<Occasion>,
    /// When the current run reaches its timeout, in cluster time.
    pub deadline: Option<Duration>,
    /// Whether an operator has paused the schedule.
    pub paused: bool,
    /// The last two times at which the job's schedule was due, the older one first. An entry is 0 if the schedule has
    /// not been due that often yet.
    pub last_times: [u64; 2],
    /// When the last successful run ended.
    pub last_success: Option<u64>,
    /// How long the last run took.
    pub last_duration: Option<Duration>,
    /// Why the job has failed, until a run succeeds.
    pub failure: Option<String>,
    /// The number of successful runs.
    pub succeeded: u64,
    /// The number of times that the job has failed with no retry left, or has begun its unlimited retries.
    pub failed: u64,
    /// The number of scheduled times that were skipped.
    pub skipped: u64,
    /// Whether the last scheduled time was skipped. If several are skipped in a row, only the first adds an event.
    pub is_skipping: bool,
    /// Whether the first run of the `occasion` is still wanted.
    #[serde(default, with = "added::JobStart")]
    pub start: JobStart,
    /// Whether the job may fail without blocking the children that depend on it.
    #[serde(default, with = "added::JobExcuse")]
    pub excuse: JobExcuse,
    /// The first time at which the schedule was due, or 0.
    #[serde(default, with = "added::FirstJobTime")]
    pub first_time: u64,
}

/// Whether the run for a scheduled time is still wanted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobStart {
    /// The run starts, unless its time is missed or the job is paused first.
    #[default]
    Usual,
    /// An operator has asked for the run, so it is never dropped.
    Requested,
    /// The time was missed or the job was paused. If the node has not started the run, it never starts.
    Dropped,
}

/// What the failure of a job means after a revert. See `tree/reverted_jobs.rs`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobExcuse {
    /// The children that depend on the job wait until it succeeds.
    #[default]
    None,
    /// They wait only until a run has ended.
    Granted,
    /// A run has failed, and they wait no longer.
    Used,
}

/// One reason to run a job: a time of its schedule, the start of its supervisor, or the request of an operator.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Occasion {
    /// The scheduled time, if the schedule is the reason for the run.
    pub time: Option<u64>,
    /// The number of runs that have failed since the job was triggered, including retries.
    pub failures: u32,
}

impl Process {
    /// The scheduled time for which the job waits to start, unless an operator has asked for that run.
    pub(crate) fn unstarted_time(&self) -> Option<u64> {
        let has_started = matches!(&self.phase, ProcessPhase::Assigned(run) if run.stage != Stage::Assigned);
        let is_requested = self.job.as_ref()?.start == JobStart::Requested;
        self.occasion()
            .filter(|occasion| occasion.failures == 0 && !has_started && !is_requested)?
            .time
    }

    /// Whether the job has a run that must not start any more.
    pub(crate) fn has_dropped_run(&self) -> bool {
        self.job.as_ref().is_some_and(|job| job.start == JobStart::Dropped) && self.unstarted_time().is_some()
    }

    /// Whether the process is a job whose run may have begun. Neither a new spec nor a drain interrupts such a run.
    pub fn runs_to_its_end(&self) -> bool {
        self.spec.job.is_some()
            && self.occasion().is_some()
            && matches!(&self.phase, ProcessPhase::Assigned(run) if run.dependency_stage != DependencyStage::Waiting)
    }

    /// What has triggered the job's current or pending run. It is `None` if the process is down or is not a job.
    pub fn occasion(&self) -> Option<Occasion> {
        if self.is_down() {
            return None;
        }
        self.job.as_ref()?.occasion
    }
}

impl Cluster {
    /// Whether the member has one cron job on every node. These jobs share its schedule.
    pub fn is_cron_pool(&self, path: &Path) -> bool {
        self.index.links.on_every_node.contains(path) && self.timetable.id_of_job(path).is_some()
    }

    /// The schedule of a cron job, or that of its pool.
    pub fn job_schedule(&self, path: &Path) -> Option<&Schedule> {
        if let Some(own) = self.timetable.of_job(path) {
            return Some(own);
        }
        if !self.is_on_every_node(path) {
            return None;
        }
        self.timetable.of_job(&path.parent()?)
    }

    /// The member whose schedule an operator pauses to pause this job.
    pub fn owner_of_schedule(&self, job: &Path) -> Path {
        job.parent()
            .filter(|pool| self.is_cron_pool(pool))
            .unwrap_or_else(|| job.clone())
    }

    /// The job at `path`, or the jobs of all nodes if `path` has one on every node.
    pub(crate) fn jobs_at(&self, path: &Path) -> Vec<Path> {
        let mut jobs = match self.is_cron_pool(path) {
            true => self.spawned_below(path).map(|id| path.child(id)).collect(),
            false => vec![path.clone()],
        };
        jobs.retain(|job| self.is_job(job));
        jobs
    }

    /// Whether the member is a job with unlimited retries that has failed, and waits for its retry or runs it.
    pub fn is_retried_forever(&self, path: &Path) -> bool {
        self.process(path).is_some_and(|process| {
            process.spec.job.as_ref().is_some_and(|job| job.retries_forever)
                && process.occasion().is_some_and(|occasion| occasion.failures > 0)
        })
    }

    /// The rest of the pause of such a job, if it is in one.
    pub fn retry_pause(&self, path: &Path) -> Option<Duration> {
        if !self.is_retried_forever(path) {
            return None;
        }
        let left = self.pending_at(path)?.not_before.saturating_sub(self.head.now);
        (!left.is_zero()).then_some(left)
    }

    /// Whether the member is a job that has failed after a revert, and blocks nothing.
    pub fn is_excused(&self, path: &Path) -> bool {
        self.process(path)
            .and_then(|process| process.job.as_ref())
            .is_some_and(|job| job.excuse == JobExcuse::Used)
    }

    /// Whether the member at `path` is a job, with or without a schedule.
    pub fn is_job(&self, path: &Path) -> bool {
        self.process(path).is_some_and(|process| process.spec.job.is_some())
    }

    /// The timeout of a job. A new spec changes it at once, although a run keeps the rest of its old spec.
    pub fn job_timeout(&self, path: &Path) -> Option<Duration> {
        let own = self.process(path)?.spec.job.as_ref();
        self.wanted_spec(path)
            .and_then(|spec| spec.job.as_ref())
            .or(own)?
            .timeout
    }

    /// Whether the member is a cron job, and will still be one after it gets the newest spec at the end of its run.
    pub(crate) fn stays_cron_job(&self, path: &Path) -> bool {
        (self.is_cron_job(path) || self.is_cron_pool(path))
            && self.wanted_spec(path).is_none_or(|spec| spec.cron().is_some())
    }

    /// Whether the member at `path` is a job with a schedule.
    pub fn is_cron_job(&self, path: &Path) -> bool {
        self.process(path).is_some_and(|process| process.spec.cron().is_some())
    }
}
