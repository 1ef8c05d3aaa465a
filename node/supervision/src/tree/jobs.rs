//! Decides when a job starts. `endings/jobs.rs` handles the end of a run. See `docs/jobs.md`.
//!
//! ```text
//!             its time, its supervisor starts, or `job run`            a node has slots
//!   Down ─────────────────────────────────────────────────► Pending ─────────────────► Assigned
//!    ▲                                                         ▲───────── a retry ────────┤
//!    └──────────────────────────── success, or no retry is left ──────────────────────────┘
//! ```
//!
//! A job is a temporary child, so no other rule starts it again. Between its runs, a cron job is down as finished.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::job::JobAction;
use pando_protocol::message::{Difference, DifferenceKind};
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::{ProcessSpec, TreeSpec};

use crate::state::cluster::{Cluster, DownReason, JobState, Occasion, Process, ProcessPhase, Run, Stage, StopReason};
use crate::state::event_facts::{EventFacts, JobObstacle};
use crate::state::queries::{goes_on, is_held_or_removed};
use crate::state::schedules::{NextTime, Schedule, ScheduleId, SchedulePosition};
use crate::state::steps::{CHILD, NEXT_STEP};
use crate::state::transition::Transition;
use crate::tree::operators::known;

impl Transition<'_> {
    /// Gives mutable access to the state of the job at `path`, and creates that state if it is missing.
    pub fn job(&mut self, path: &Path) -> &mut JobState {
        self.process(path).job.get_or_insert_default()
    }

    /// Starts a process that is down, after a delay of at least `after`. A cron job only begins to wait for its next
    /// scheduled time.
    pub fn start_process(&mut self, path: &Path, after: Duration) {
        if self.cluster.is_cron_job(path) {
            self.drop_occasion(path);
            self.set_down(path, DownReason::Finished);
        } else if self.cluster.is_job(path) {
            self.begin_occasion(path, None, after);
        } else {
            self.wait_for_node(path, after);
        }
    }

    /// Cancels the pending run or retry of a cron job that was stopped before that run could start. So that users
    /// notice the gap, a scheduled run is counted as skipped, and a retry as failed.
    fn drop_occasion(&mut self, path: &Path) {
        match self.process(path).job.as_mut().and_then(|job| job.occasion.take()) {
            Some(Occasion { time: Some(_), failures: 0 }) => self.job(path).skipped += 1,
            Some(Occasion { time, failures: 1.. }) => {
                self.note_failure(path, time, "a stop has prevented its retry");
            }
            Some(_) | None => {}
        }
    }

    /// Records that a job has failed. It is reported as a problem until a run succeeds. `time` is the scheduled time of
    /// the failed run, if it had one.
    pub(crate) fn note_failure(&mut self, path: &Path, time: Option<u64>, message: &str) {
        let job = self.job(path);
        (job.failure, job.failed) = (Some(message.to_owned()), job.failed + 1);
        self.report(path, None, EventFacts::JobFailed { time, cause: message.into() });
    }

    fn begin_occasion(&mut self, path: &Path, time: Option<u64>, after: Duration) {
        self.job(path).occasion = Some(Occasion { time, failures: 0 });
        self.member_for_review(path).forget_failures();
        self.wait_for_node(path, after);
    }

    /// Starts a cron job for the scheduled time `time`. If the job cannot start now, that time counts as skipped.
    pub fn job_is_due(&mut self, path: &Path, time: u64) {
        self.count_work(CHILD);
        if !self.cluster.is_job(path) || is_held_or_removed(&self.cluster, path) || self.job(path).paused {
            return;
        }
        let obstacle = obstacle(&self.cluster, path);
        let job = self.job(path);
        job.last_times = [job.last_times[1], time];
        job.skipped += u64::from(obstacle.is_some());
        let was_skipping = std::mem::replace(&mut job.is_skipping, obstacle.is_some());
        match obstacle {
            None => self.begin_occasion(path, Some(time), Duration::ZERO),
            Some(obstacle) if !was_skipping => self.report(path, None, EventFacts::JobSkips { time, obstacle }),
            Some(_) => {}
        }
    }

    /// Runs, pauses or resumes a job at an operator's request.
    pub fn change_job(&mut self, path: &Path, action: JobAction) -> Result<Vec<Difference>, Rejection> {
        known(&self.cluster, path)?;
        let refusal = |why: String| Err(Rejection::WrongState { path: path.clone(), why });
        if !self.cluster.is_job(path) {
            return refusal(
                "is not a job: only a child with cron or job = true is, and `pando job ls` lists them".into(),
            );
        }
        if action == JobAction::Run {
            if let Some(why) = obstacle(&self.cluster, path) {
                return refusal(format!(
                    "cannot run now, because {why}: `pando explain {path}` says what it waits for"
                ));
            }
            self.begin_occasion(path, None, Duration::ZERO);
            self.report(path, None, EventFacts::JobRun);
            return Ok(vec![Difference::new(path.clone(), DifferenceKind::Started)]);
        }
        if self.cluster.timetable.of_job(path).is_none() {
            return refusal(format!("has no cron schedule to pause or resume: `pando stop {path}` stops it"));
        }
        let paused = action == JobAction::Pause;
        if self.cluster.process(path).and_then(|process| process.job.as_ref()).is_some_and(|job| job.paused) == paused {
            return Ok(Vec::new());
        }
        self.job(path).paused = paused;
        let (facts, verb) =
            if paused { (EventFacts::JobPaused, "paused") } else { (EventFacts::JobResumed, "resumed") };
        self.report(path, None, facts);
        Ok(vec![Difference { keys: vec![verb.into()], ..Difference::new(path.clone(), DifferenceKind::Changed) }])
    }

    /// Gives the run of a job the timeout of the newest spec, counted from the start of that run.
    pub fn set_timeout(&mut self, path: &Path) {
        let run = self.cluster.run(path).filter(|_| self.cluster.process(path).is_some_and(Process::runs_to_its_end));
        let Some(Run { stage: Stage::Started { at, .. } | Stage::Ready { at, .. }, .. }) = run else { return };
        let deadline = self.cluster.job_timeout(path).map(|timeout| at.saturating_add(timeout));
        self.cancel_timeout(path);
        let Some(deadline) = deadline.map(|at| at.max(self.now() + NEXT_STEP)) else { return };
        self.job(path).deadline = Some(deadline);
        self.cluster.records().timers.insert((deadline, path.clone()));
    }

    /// Cancels the timeout of a job's run. Returns whether there was one.
    pub fn cancel_timeout(&mut self, path: &Path) -> bool {
        let deadline = self.cluster.process(path).and_then(|process| process.job.as_ref()?.deadline);
        let Some(deadline) = deadline else { return false };
        self.job(path).deadline = None;
        self.cluster.records().timers.remove(&(deadline, path.clone()));
        true
    }

    /// Stops the run of a job whose timeout has expired.
    pub fn time_out(&mut self, path: &Path) {
        if self.cancel_timeout(path) {
            self.stop_run(path, StopReason::Timeout);
        }
    }

    /// Prepares a process for a spec that changes its kind: ordinary process, plain job or cron job. This cancels the
    /// timeout and any pending run or retry.
    pub fn change_job_kind(&mut self, path: &Path, new: &ProcessSpec) {
        if self.cluster.process(path).is_none_or(|process| job_kind(&process.spec) == job_kind(new)) {
            return;
        }
        self.cancel_timeout(path);
        self.stand_down(path);
        let process = self.process(path);
        match &mut process.job {
            Some(job) if new.job.is_some() => job.occasion = None,
            other => *other = None,
        }
    }

    /// Replaces the cron schedules of a tree's jobs with those in its spec. A schedule keeps its next due time unless
    /// its expression or time zone changes.
    pub fn put_job_schedules(&mut self, root: &Path, tree: Option<&TreeSpec>) {
        let mut old: BTreeMap<Path, (ScheduleId, Arc<Schedule>)> = self
            .cluster
            .timetable
            .of_jobs(root)
            .map(|(id, one)| (id.mailbox.clone(), (id.clone(), one.clone())))
            .collect();
        old.values().for_each(|(id, _)| self.cluster.records().timetable.remove(id));
        for (path, spec) in tree.into_iter().flat_map(TreeSpec::cron_jobs) {
            let known = old.remove(&path);
            let (cron, zone) = (spec.cron.clone(), spec.zone.clone());
            let id = ScheduleId { mailbox: path, cron, zone, twin: 0, is_of_job: true };
            let position = match known {
                Some((same, known)) if same == id => known.position.clone(),
                // For a new or edited schedule, only times after now may fire. If the old schedule has already handled
                // a later time, because an earlier leader's clock was ahead, begin after that time instead. Otherwise
                // it could fire twice.
                other => {
                    let handled = other.map_or(0, |(_, known)| known.position.handled).max(self.wall());
                    SchedulePosition { handled, next: NextTime::Unplanned, failed_at: 0 }
                }
            };
            let schedule = Schedule { spec: spec.clone(), position, last: None, lacks_room: false };
            self.cluster.records().timetable.insert(id, Arc::new(schedule));
        }
        // The jobs that remain in `old` have no schedule any more. Clear their `paused` flag, so that a schedule that
        // is added later does not begin paused.
        for path in old.keys() {
            if self.cluster.process(path).is_some_and(|process| process.job.is_some()) {
                let job = self.job(path);
                (job.paused, job.last_times) = (false, [0; 2]);
            }
        }
    }
}

/// Why a job cannot start a run now.
fn obstacle(cluster: &Cluster, path: &Path) -> Option<JobObstacle> {
    match &cluster.process(path)?.phase {
        _ if is_held_or_removed(cluster, path) => Some(JobObstacle::Stopped),
        _ if !goes_on(cluster, path) => Some(JobObstacle::SupervisorDown),
        ProcessPhase::Assigned(run) if !run.awaits_dependency() => Some(JobObstacle::Running),
        ProcessPhase::Assigned(_) | ProcessPhase::Pending(_) => Some(JobObstacle::Waiting),
        ProcessPhase::Down(DownReason::Finished | DownReason::Failed) => None,
        ProcessPhase::Down(_) => Some(JobObstacle::Postponed),
    }
}

/// Returns `None` if the process is not a job, and otherwise whether the job has a schedule.
fn job_kind(spec: &ProcessSpec) -> Option<bool> {
    spec.job.as_ref().map(|job| job.schedule.is_some())
}

/// Whether a job that has succeeded with the `old` spec has to run again for the `new` one, for example because its
/// command or files have changed. This is false if the new spec is a cron job, which waits for its next scheduled time.
pub(crate) fn has_new_work(old: &ProcessSpec, new: &ProcessSpec) -> bool {
    let is_same = (&old.command, &old.env, &old.env_files, &old.cwd, &old.files)
        == (&new.command, &new.env, &new.env_files, &new.cwd, &new.files)
        && (&old.packages, &old.image, &old.variable_files) == (&new.packages, &new.image, &new.variable_files);
    new.cron().is_none() && (old.cron().is_some() || !is_same)
}

/// Whether a new spec restarts a job. It is `None` if neither the old nor the new spec describes a job.
pub(crate) fn restarts_job(known: &Process, new: &ProcessSpec, now: Duration) -> Option<bool> {
    let awaits_retry = known.occasion().is_some_and(|occasion| occasion.failures > 0)
        && matches!(&known.phase, ProcessPhase::Pending(pending) if pending.not_before > now);
    Some(match (known.spec.job.is_some(), new.job.is_some()) {
        (false, false) => return None,
        (true, true) if known.runs_to_its_end() => false,
        (true, true) if awaits_retry && job_kind(&known.spec) == job_kind(new) => has_new_work(&known.spec, new),
        (true, true) if known.has_finished() => has_new_work(&known.spec, new),
        _ => true,
    })
}

/// Whether a process is a running job that gets the `new` spec only after its current run has ended.
pub(crate) fn keeps_spec(known: &Process, new: &ProcessSpec) -> bool {
    known.runs_to_its_end() && new.job.is_some()
}
