//! Jobs: children that run to their end, once or at the times of a cron expression. See `docs/jobs.md`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::ids::Path;
use crate::types::spec::{ProcessSpec, ScheduleSpec, TreeSpec, Work};

/// The most that `retries` can be.
pub const MAX_RETRIES: u32 = 1_000;
/// The variable that tells a run for which time of its schedule it was started.
pub const SCHEDULED_FOR_VARIABLE: &str = "PANDO_SCHEDULED_FOR";

/// What makes a process a job. The default is a job that runs once, without a time limit and without retries.
///
/// The child must have [`Restart::Temporary`](crate::spec::Restart::Temporary).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobSpec {
    /// The times at which it runs. Without a schedule, it runs when its supervisor starts. The payload must be empty.
    pub schedule: Option<ScheduleSpec>,
    /// A run that lasts longer is stopped, and has failed.
    pub timeout: Option<Duration>,
    /// How often a failed run is repeated.
    pub retries: u32,
    /// The time for which a run was started, in milliseconds since the Unix epoch. The cluster fills this in when it
    /// sends the run to its node. It has no meaning in a tree.
    pub scheduled_for: Option<u64>,
}

/// What an operator asks of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum JobAction {
    /// Starts a run now. It is refused while the last run has not ended.
    Run,
    /// Lets the times of the schedule pass. A run that has begun goes on.
    Pause,
    /// Ends a pause. The times that have passed are not made up.
    Resume,
}

/// One job in `pando job ls`. All times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct JobRow {
    /// The child.
    pub path: Path,
    /// Its cron expression, if it has one.
    pub cron: Option<String>,
    /// The time zone of the expression.
    pub zone: Option<String>,
    /// Whether a run has begun, or waits to begin or to be repeated.
    pub active: bool,
    /// Whether an operator has paused its schedule.
    pub paused: bool,
    /// Whether it cannot run, because it or a supervisor above it is down.
    pub stopped: bool,
    /// The next time of its schedule. It is missing until the leader has computed it.
    pub next: Option<u64>,
    /// When its last successful run ended.
    pub last_success: Option<u64>,
    /// How long its last run took, in milliseconds.
    pub last_duration_ms: Option<u64>,
    /// Why its last run failed, or why its schedule cannot be planned.
    pub problem: Option<String>,
    /// How often it has succeeded.
    pub succeeded: u64,
    /// How often it has failed with no retry left.
    pub failed: u64,
    /// The times that it has skipped, for example because its last run had not ended.
    pub skipped: u64,
}

impl JobRow {
    /// A job without a schedule that has never run.
    pub fn new(path: Path) -> Self {
        Self {
            path,
            cron: None,
            zone: None,
            active: false,
            paused: false,
            stopped: false,
            next: None,
            last_success: None,
            last_duration_ms: None,
            problem: None,
            succeeded: 0,
            failed: 0,
            skipped: 0,
        }
    }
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
        self.children().into_iter().filter_map(|(path, child)| match &child.work {
            Work::Process(process) => Some((path, process.cron()?)),
            Work::Pool(_) | Work::Supervisor(_) => None,
        })
    }
}
