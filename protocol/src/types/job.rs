//! Defines the types for jobs, which are children that run to their end, once or on a cron schedule.
//! See `docs/jobs.md`.

use serde::{Deserialize, Serialize};

use crate::types::ids::Path;
pub use crate::types::spec::job::{JobSpec, MAX_RETRIES};

/// The environment variable that tells a run of a cron job for which scheduled time it was started.
pub const SCHEDULED_FOR_VARIABLE: &str = "PANDO_SCHEDULED_FOR";

/// What an operator asks of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobAction {
    /// Starts a run now. It is refused while the last run has not ended.
    Run,
    /// Skips the times of the schedule until the job is resumed. A run that has begun continues.
    Pause,
    /// Resumes a paused schedule. Runs that were skipped during the pause are not started afterwards.
    Resume,
    /// Starts a run of a cron job now, which makes up for this past time, in milliseconds since the Unix epoch.
    RunFor(u64),
}

/// One job in `pando job ls`. All times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct JobRow {
    /// The path of the job.
    pub path: Path,
    /// The cron expression, if the job has one.
    pub cron: Option<String>,
    /// The time zone of the expression.
    pub zone: Option<String>,
    /// Whether the job is running, or is waiting for a run or a retry to start.
    pub active: bool,
    /// Whether an operator has paused the schedule.
    pub paused: bool,
    /// Whether the job cannot run, because it or a supervisor above it is down.
    pub stopped: bool,
    /// The next time of the schedule. It is missing until the leader has computed it.
    pub next: Option<u64>,
    /// When the last successful run ended.
    pub last_success: Option<u64>,
    /// How long the last run took, in milliseconds.
    pub last_duration_ms: Option<u64>,
    /// Why the last run failed, why the job is overdue, or why the next time of the schedule cannot be computed.
    pub problem: Option<String>,
    /// How often the job has succeeded.
    pub succeeded: u64,
    /// How often the job has failed with no retry left.
    pub failed: u64,
    /// The number of scheduled times that were skipped, for example because the last run had not ended.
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
