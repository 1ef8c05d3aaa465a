//! What the cluster remembers of a job. `tree/jobs.rs` and `endings/jobs.rs` have the rules.

use std::time::Duration;

use pando_protocol::ids::Path;
use serde::{Deserialize, Serialize};

use super::{Cluster, Process, ProcessPhase};
use crate::state::dependency_waits::DependencyStage;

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
    /// The number of times that the job has failed with no retry left.
    pub failed: u64,
    /// The number of scheduled times that were skipped.
    pub skipped: u64,
    /// Whether the last scheduled time was skipped. If several are skipped in a row, only the first adds an event.
    pub is_skipping: bool,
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
    /// Whether the process is a job whose run may have begun. Neither a new spec nor a drain interrupts such a run.
    pub fn runs_to_its_end(&self) -> bool {
        self.spec.job.is_some()
            && self.occasion().is_some()
            && matches!(&self.phase, ProcessPhase::Assigned(run) if run.dependency_stage != DependencyStage::Waiting)
    }

    /// What has triggered the job's current or pending run. It is `None` if the process is down or is not a job.
    pub fn occasion(&self) -> Option<Occasion> {
        self.job.as_ref().filter(|_| !self.is_down())?.occasion
    }
}

impl Cluster {
    /// Whether the member at `path` is a job, with or without a schedule.
    pub fn is_job(&self, path: &Path) -> bool {
        self.process(path).is_some_and(|process| process.spec.job.is_some())
    }

    /// The timeout of a job. A new spec changes it at once, although a run keeps the rest of its old spec.
    pub fn job_timeout(&self, path: &Path) -> Option<Duration> {
        let own = self.process(path)?.spec.job.as_ref();
        self.wanted_spec(path).and_then(|spec| spec.job.as_ref()).or(own)?.timeout
    }

    /// Whether the member is a cron job, and will still be one after it gets the newest spec at the end of its run.
    pub(crate) fn stays_cron_job(&self, path: &Path) -> bool {
        self.is_cron_job(path) && self.wanted_spec(path).is_none_or(|spec| spec.cron().is_some())
    }

    /// Whether the member at `path` is a job with a schedule.
    pub fn is_cron_job(&self, path: &Path) -> bool {
        self.process(path).is_some_and(|process| process.spec.cron().is_some())
    }
}
