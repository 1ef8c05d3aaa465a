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

use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::job::JobAction;
use pando_protocol::message::{Difference, DifferenceKind};
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::ProcessSpec;

use crate::state::cluster::{
    Cluster, DownReason, JobExcuse, JobStart, JobState, Member, Occasion, Process, ProcessPhase, Run, Stage, StopReason,
};
use crate::state::event_facts::{EventFacts, JobObstacle};
use crate::state::queries::{goes_on, is_held_or_removed};
use crate::state::steps::NEXT_STEP;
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
            if self
                .cluster
                .job_schedule(path)
                .is_some_and(|schedule| schedule.is_paused)
            {
                self.job(path).paused = true;
            }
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
            Some(Occasion {
                time: Some(_),
                failures: 0,
            }) => self.job(path).skipped += 1,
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
        job.failure = Some(message.to_owned());
        job.failed += 1;
        self.report(
            path,
            None,
            EventFacts::JobFailed {
                time,
                cause: message.into(),
            },
        );
    }

    pub(super) fn begin_occasion(&mut self, path: &Path, time: Option<u64>, after: Duration) {
        if self.cluster.retry_pause(path).is_some() {
            self.stop_waiting(path);
        }
        let job = self.job(path);
        job.occasion = Some(Occasion { time, failures: 0 });
        job.start = JobStart::Usual;
        if job.excuse == JobExcuse::Used {
            job.excuse = JobExcuse::Granted;
        }
        self.member_for_review(path).forget_failures();
        self.wait_for_node(path, after);
    }

    /// Runs, pauses or resumes a job at an operator's request.
    pub fn change_job(&mut self, path: &Path, action: JobAction) -> Result<Vec<Difference>, Rejection> {
        known(&self.cluster, path)?;
        let changed = match action {
            _ if !self.cluster.is_job(path) && !self.cluster.is_cron_pool(path) => {
                Err("is not a job: only a child with cron or job = true is, and `pando job ls` lists them".into())
            }
            JobAction::Run => return self.run_jobs(path, None),
            JobAction::RunFor(_) if self.cluster.job_schedule(path).is_none() => {
                Err("has no cron schedule, so it cannot run for a time: leave the time out".into())
            }
            JobAction::RunFor(time) if time > self.wall() => Err(
                "can make up only for a time that has passed: check the time, which is in UTC unless it has an offset"
                    .into(),
            ),
            JobAction::RunFor(time) => return self.run_jobs(path, Some(time)),
            _ => self.pause_jobs(path, action == JobAction::Pause),
        };
        changed.map_err(|why| Rejection::WrongState {
            path: path.clone(),
            why,
        })
    }

    /// Starts a run of a job. A job on every node runs on all of them or on none, apart from those on which an operator
    /// has stopped it.
    fn run_jobs(&mut self, path: &Path, time: Option<u64>) -> Result<Vec<Difference>, Rejection> {
        let mut jobs = self.cluster.jobs_at(path);
        jobs.retain(|job| job == path || !self.cluster.member(job).is_some_and(Member::is_held));
        if jobs.is_empty() {
            let why = format!("cannot run now, because no node that is up may run it: see `pando tree {path}`");
            return Err(Rejection::WrongState {
                path: path.clone(),
                why,
            });
        }
        if let Some((job, why)) = jobs.iter().find_map(|job| Some((job, obstacle(&self.cluster, job)?))) {
            let why = format!("cannot run now, because {why}: `pando explain {job}` says what it waits for");
            return Err(Rejection::WrongState { path: job.clone(), why });
        }
        for job in &jobs {
            self.begin_occasion(job, time, Duration::ZERO);
            if time.is_some() {
                self.job(job).start = JobStart::Requested;
            }
        }
        self.report(path, None, EventFacts::JobRun);
        Ok(jobs
            .into_iter()
            .map(|job| Difference::new(job, DifferenceKind::Started))
            .collect())
    }

    /// Gives the run of a job the timeout of the newest spec, counted from the start of that run.
    pub fn set_timeout(&mut self, path: &Path) {
        if !self.cluster.process(path).is_some_and(Process::runs_to_its_end) {
            return;
        }
        let run = self.cluster.run(path);
        let Some(Run {
            stage: Stage::Started { at, .. } | Stage::Ready { at, .. },
            ..
        }) = run
        else {
            return;
        };
        let deadline = self.cluster.job_timeout(path).map(|timeout| at.saturating_add(timeout));
        self.cancel_timeout(path);
        let Some(deadline) = deadline.map(|at| at.max(self.now() + NEXT_STEP)) else {
            return;
        };
        self.job(path).deadline = Some(deadline);
        self.cluster.records().timers.insert((deadline, path.clone()));
    }

    /// Cancels the timeout of a job's run. Returns whether there was one.
    pub fn cancel_timeout(&mut self, path: &Path) -> bool {
        let deadline = self
            .cluster
            .process(path)
            .and_then(|process| process.job.as_ref()?.deadline);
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
        if self
            .cluster
            .process(path)
            .is_none_or(|process| job_kind(&process.spec) == job_kind(new))
        {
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
}

/// Why a job cannot start a run now.
pub(super) fn obstacle(cluster: &Cluster, path: &Path) -> Option<JobObstacle> {
    match &cluster.process(path)?.phase {
        _ if is_held_or_removed(cluster, path) => Some(JobObstacle::Stopped),
        _ if !goes_on(cluster, path) => Some(JobObstacle::SupervisorDown),
        ProcessPhase::Assigned(run) if !run.awaits_dependency() => Some(JobObstacle::Running),
        ProcessPhase::Pending(_) if cluster.retry_pause(path).is_some() => None,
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
    let [old_image, new_image] = [old, new].map(|spec| {
        spec.image
            .as_ref()
            .map(|image| (&image.archive, &image.mounts, &image.args))
    });
    let is_same = (&old.command, &old.env, &old.env_files, &old.cwd, &old.files)
        == (&new.command, &new.env, &new.env_files, &new.cwd, &new.files)
        && (&old.packages, old_image, &old.variable_files) == (&new.packages, new_image, &new.variable_files);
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
