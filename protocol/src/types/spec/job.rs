//! Defines the keys that make a process a job. See `docs/jobs.md`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Pool, ProcessSpec, ScheduleSpec, TreeSpec, Work};
use crate::types::codec::table as added;
use crate::types::ids::Path;

/// The most that `retries` can be.
pub const MAX_RETRIES: u32 = 1_000;

/// What makes a process a job. The default is a job that runs once, without a time limit and without retries.
///
/// The child must have [`Restart::Temporary`](crate::spec::Restart::Temporary).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    /// The times at which the job runs. Without a schedule, the job runs when its supervisor starts. Mailboxes use the
    /// same type to send scheduled messages, but a job gets no message, so the schedule's `payload` must be empty.
    pub schedule: Option<ScheduleSpec>,
    /// The time limit of a run. A run that lasts longer is stopped, and counts as failed.
    pub timeout: Option<Duration>,
    /// How often a failed run is repeated.
    pub retries: u32,
    /// The scheduled time to which a run belongs, in milliseconds since the Unix epoch. The cluster fills this in when
    /// it sends the run to its node. It has no meaning in a tree's spec.
    pub scheduled_for: Option<u64>,
    /// Whether the node must give the run back unless its process has started, because its time was missed or the job
    /// was paused. The cluster fills this in too.
    #[serde(default, with = "added::DroppedStart")]
    pub is_dropped: bool,
    /// Whether a failed run is repeated until one succeeds. This is `retries = "unlimited"`, and replaces `retries`.
    #[serde(default, with = "added::UnlimitedRetries")]
    pub retries_forever: bool,
}

impl ProcessSpec {
    /// The schedule, if this is a cron job.
    pub fn cron(&self) -> Option<&ScheduleSpec> {
        self.job.as_ref()?.schedule.as_ref()
    }
}

impl TreeSpec {
    /// The cron jobs with their schedules, in tree order.
    pub fn cron_jobs(&self) -> impl Iterator<Item = (Path, &ScheduleSpec)> {
        self.children()
            .into_iter()
            .filter_map(|(path, child)| match &child.work {
                Work::Process(process) | Work::Pool(Pool { process, .. }) => Some((path, process.cron()?)),
                Work::Supervisor(_) => None,
            })
    }
}
