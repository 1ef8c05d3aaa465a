//! Reports on jobs, for `pando job ls`, `pando tree` and `pando explain`.

use pando_protocol::fixed_texts::without_readiness;
use pando_protocol::ids::Path;
use pando_protocol::job::JobRow;
use pando_protocol::timestamp;
use pando_protocol::view::{State, TreeRow, Verdict};

use crate::state::cluster::{Body, Cluster, Member, Process, Stage};
use crate::state::policies::has_succeeded;
use crate::state::queries::{goes_on, is_drained, is_held_or_removed};
use crate::state::schedules::NextTime;
use crate::state::subtree::entries_within;
use crate::state::text::{millis, quantity, time_span};

/// A frequent job may go without a success for an hour, or for 15 minutes if it has never succeeded, as in the alert
/// `PandoJobOverdue`.
const PATIENCE_MS: u64 = 3_600_000;
const FIRST_PATIENCE_MS: u64 = 900_000;

/// The jobs at and below `from`, or all of them, in order of path.
pub fn jobs(cluster: &Cluster, from: Option<&Path>) -> Vec<JobRow> {
    let row = |(path, member): (&Path, &std::sync::Arc<Member>)| {
        let mut row = job_row(cluster, path, as_job(member)?);
        row.problem = row.problem.or_else(|| overdue_now(cluster, path));
        Some(row)
    };
    match from {
        Some(top) => entries_within(&cluster.members, top).filter_map(row).collect(),
        None => cluster.members.iter().filter_map(row).collect(),
    }
}

/// Why a cron job is overdue at the wall-clock time `wall`, if it is.
///
/// A job is overdue if it has not succeeded since the last but one time of its schedule. A frequent job gets an hour,
/// unless a run has skipped two times and takes more than twice as long as the one before.
pub fn overdue(cluster: &Cluster, path: &Path, wall: u64) -> Option<String> {
    let job = cluster
        .process(path)
        .filter(|process| process.spec.cron().is_some())?
        .job
        .as_ref()?;
    let expected = job.last_times[0];
    if job.paused || job.last_success.unwrap_or(0) >= expected || is_held_or_removed(cluster, path) {
        return None;
    }
    if let Some(run) = cluster.run(path)
        && let age = cluster.head.now.saturating_sub(run.since)
        && wall.saturating_sub(millis(age)) < expected
        && age > job.last_duration.unwrap_or_default() * 2
    {
        let verb = if run.stage == Stage::Assigned {
            "started"
        } else {
            "ended"
        };
        let age = pando_protocol::human::duration(age);
        return Some(format!(
            "its run on {} has not {verb} for {age}, so it skips its times",
            run.node
        ));
    }
    match job.last_success {
        Some(at) => {
            (wall > at + PATIENCE_MS).then(|| format!("it has not succeeded since {}", timestamp::to_second(at)))
        }
        None => {
            let first = if job.first_time > 0 { job.first_time } else { expected };
            (wall > first + FIRST_PATIENCE_MS).then(|| "it has never succeeded".into())
        }
    }
}

/// The state has no wall clock, so this counts from the time of the newest event.
fn overdue_now(cluster: &Cluster, path: &Path) -> Option<String> {
    let newest = cluster.events.values().next_back()?;
    let wall = newest.wall + millis(cluster.head.now.saturating_sub(newest.at));
    overdue(cluster, path, wall).map(|why| format!("it is overdue: {why}"))
}

/// Whether the last run of a job has failed, or its schedule cannot be planned.
pub fn has_job_failed(cluster: &Cluster, path: &Path) -> bool {
    cluster
        .process(path)
        .is_some_and(|process| job_row(cluster, path, process).problem.is_some())
}

fn as_job(member: &Member) -> Option<&Process> {
    if let Body::Process(process) = &member.body {
        process.spec.job.as_ref().map(|_| process)
    } else {
        None
    }
}

fn job_row(cluster: &Cluster, path: &Path, process: &Process) -> JobRow {
    let mut row = JobRow::new(path.clone());
    row.active = !process.is_down();
    row.stopped = !goes_on(cluster, path);
    if let Some(job) = &process.job {
        row.paused = job.paused;
        row.last_success = job.last_success;
        row.last_duration_ms = job.last_duration.map(millis);
        row.succeeded = job.succeeded;
        row.failed = job.failed;
        row.skipped = job.skipped;
        row.problem = job
            .failure
            .as_ref()
            .map(|why| format!("its last run has failed: {why}"));
    }
    if let Some(schedule) = cluster.job_schedule(path) {
        row.cron = Some(schedule.spec.cron.to_string());
        row.zone = Some(schedule.spec.zone.to_string());
        match &schedule.position.next {
            NextTime::Unplanned => {}
            NextTime::At(next) => row.next = Some(*next),
            NextTime::Failed(why) => row.problem = Some(format!("its schedule cannot be planned: {why}")),
        }
    }
    row
}

/// Adjusts the tree row of a process if that process is a job. A plain job counts as ready if it has succeeded. A cron
/// job counts as ready unless it has a problem.
pub(super) fn adjust_row(cluster: &Cluster, member: &Member, row: &mut TreeRow) {
    let Some(process) = as_job(member) else { return };
    if row.state == State::Running {
        row.alive = 0;
        row.verdict = Verdict::Short;
        row.waiting = Some(end_of_run(cluster, &row.path));
    }
    if !goes_on(cluster, &row.path) {
        return;
    }
    // A running job keeps its old spec. Treat it as a cron job only if it also has a schedule in the newest spec.
    if !cluster.stays_cron_job(&row.path) {
        if process.has_finished() && has_succeeded(member) {
            row.alive = 1;
            row.configured = 1;
            row.verdict = Verdict::Healthy;
        }
        return;
    }
    let job = job_row(cluster, &row.path, process);
    row.alive = u32::from(job.problem.is_none());
    row.configured = 1;
    if process.has_finished() {
        row.state = State::Waiting;
        row.verdict = Verdict::Healthy;
        row.waiting = Some(next_time(&job));
    }
    row.verdict = match row.verdict {
        _ if job.problem.is_some() => Verdict::Failed,
        Verdict::Healthy if job.paused && !job.active => Verdict::Stopped,
        Verdict::Short => Verdict::Healthy,
        other => other,
    };
    if row.verdict == Verdict::Stopped {
        row.alive = 0;
        row.configured = 0;
    }
    if let Some(waiting) = row.waiting.as_mut()
        && job.active
        && !job.paused
        && job.next.is_some()
    {
        waiting.push_str(&format!("; then {}", next_time(&job)));
    }
    if let Some(why) = overdue_now(cluster, &row.path)
        && job.problem.is_none()
    {
        row.alive = 0;
        row.verdict = Verdict::Waiting;
        row.waiting = Some(
            row.waiting
                .take()
                .map_or(why.clone(), |waiting| format!("{waiting}; {why}")),
        );
    }
}

fn end_of_run(cluster: &Cluster, path: &Path) -> String {
    match cluster.run(path).filter(|run| is_drained(cluster, &run.node)) {
        Some(run) => format!("the end of its run, which the drain of {} waits for", run.node),
        None => "the end of its run, which is still in progress".into(),
    }
}

fn next_time(job: &JobRow) -> String {
    match job.next {
        _ if job.paused => format!("it is paused until `pando job resume {}`", job.path),
        Some(next) => format!("its next time, {}", timestamp::to_second(next)),
        None => "its next time, which is not planned yet".into(),
    }
}

/// The sentences of `explain` that differ for a job.
pub(super) struct JobStory {
    pub now: Option<String>,
    pub next: Option<String>,
    pub gives_up: String,
}

/// What `explain` says about a member if it is a job.
pub(super) fn story(cluster: &Cluster, path: &Path, member: &Member, now: &str) -> Option<JobStory> {
    let process = as_job(member)?;
    let spec = process.spec.job.as_ref()?;
    let job = job_row(cluster, path, process);
    let again = format!("`pando job run {path}`");
    let (mut now, next) = match (&job.cron, &job.zone) {
        _ if job.stopped => {
            return Some(JobStory {
                now: None,
                next: None,
                gives_up: String::new(),
            });
        }
        (Some(cron), Some(zone)) if process.has_finished() => (
            format!("is a job that runs at \"{cron}\" ({zone})"),
            Some(format!("waits: {}; {again} runs it now", next_time(&job))),
        ),
        _ if member.has_failed_alone() => (
            "is a job".into(),
            Some(format!("nothing, until {again} or a spec that changes it")),
        ),
        _ if process.has_finished() && has_succeeded(member) => (
            "is a job that has succeeded".into(),
            Some(format!(
                "nothing, until {again}, a new start of its supervisor, or a spec that changes its work"
            )),
        ),
        _ => (without_readiness(now).to_owned(), None),
    };
    now.extend(job.problem.iter().map(|problem| format!("; {problem}")));
    if cluster.is_excused(path) {
        now += "; that blocks nothing, because it had succeeded for the spec that a revert has restored";
    }
    if job.skipped > 0 {
        now += &format!("; it has skipped {}", quantity(cluster, job.skipped, "time[|s]"));
    }
    let failures = process.occasion().map_or(0, |occasion| occasion.failures);
    let runs = quantity(cluster, spec.retries.saturating_sub(failures) + 1, "failed run[|s]");
    let deadline = process.job.as_ref().and_then(|job| job.deadline);
    let limit = deadline.map(|at| {
        format!(
            "; this run times out in {}",
            time_span(at.saturating_sub(cluster.head.now))
        )
    });
    let until = if job.cron.is_some() {
        ", until its next time"
    } else {
        ""
    };
    let gives_up = match job.active {
        true if spec.retries_forever => format!(
            "only if you kill or stop it, or if a run times out while all children that wait for it are healthy{}",
            limit.unwrap_or_default()
        ),
        true => format!(
            "after {runs}{until}; its tree keeps running{}",
            limit.unwrap_or_default()
        ),
        false => String::new(),
    };
    Some(JobStory {
        now: Some(now),
        next,
        gives_up,
    })
}

/// If `row` belongs to a job that has failed, returns the sentence that the supervisors above it show.
pub(super) fn failure(cluster: &Cluster, row: &TreeRow) -> Option<String> {
    (row.verdict == Verdict::Failed && cluster.is_job(&row.path)).then(|| format!("the job {} has failed", row.path))
}
