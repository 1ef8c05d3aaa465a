//! Decides which scheduled times of a cron job start a run, and which are skipped. See `docs/jobs.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::message::{Difference, DifferenceKind};
use pando_protocol::spec::{Missed, TreeSpec};

use crate::state::cluster::{Cluster, JobStart, Process, StopReason};
use crate::state::event_facts::EventFacts;
use crate::state::queries::is_held_or_removed;
use crate::state::schedules::{LaterTimes, NextTime, Schedule, ScheduleId, SchedulePosition, ScheduleStep, StepReason};
use crate::state::steps::CHILD;
use crate::state::text::millis;
use crate::state::transition::Transition;
use crate::tree::jobs::obstacle;
use crate::versions::{PAUSE_JOB_SCHEDULES, REMEMBER_FIRST_JOB_TIME, SKIP_MISSED_JOBS};

impl Transition<'_> {
    /// Starts the jobs of a schedule that has just taken this step, or counts the times that they skip.
    pub fn step_jobs(&mut self, step: &ScheduleStep) {
        let (StepReason::Due(time) | StepReason::Missed(time)) = step.reason else {
            return;
        };
        let skips = matches!(step.reason, StepReason::Missed(_))
            && self.cluster.timetable.schedules[&step.id].spec.missed == Missed::Skip;
        if skips && !self.cluster.follows(SKIP_MISSED_JOBS) {
            return;
        }
        let jobs = self.cluster.jobs_at(&step.id.mailbox);
        self.count_work(CHILD * jobs.len().max(1));
        for path in &jobs {
            if is_held_or_removed(&self.cluster, path) || self.job(path).paused {
                continue;
            }
            if self.cluster.follows(REMEMBER_FIRST_JOB_TIME) && self.job(path).first_time == 0 {
                self.job(path).first_time = time;
            }
            let job = self.job(path);
            job.last_times = [job.last_times[1], time];
            if skips {
                let later = step.later.unwrap_or(LaterTimes {
                    count: 0,
                    last: job.last_times,
                });
                job.skipped = job.skipped + 1 + later.count;
                job.last_times = later.last;
            } else {
                self.job_is_due(path, time);
            }
        }
        self.review_waiting_runs(&step.id);
    }

    /// Starts a cron job for the scheduled time `time`. If the job cannot start now, that time counts as skipped.
    fn job_is_due(&mut self, path: &Path, time: u64) {
        let obstacle = obstacle(&self.cluster, path);
        let job = self.job(path);
        job.skipped += u64::from(obstacle.is_some());
        let was_skipping = std::mem::replace(&mut job.is_skipping, obstacle.is_some());
        match obstacle {
            None => self.begin_occasion(path, Some(time), Duration::ZERO),
            Some(obstacle) if !was_skipping => self.report(path, None, EventFacts::JobSkips { time, obstacle }),
            Some(_) => {}
        }
    }

    /// With `missed = "skip"`, drops the runs that have not started in time, and notes when to check the others again.
    pub fn review_waiting_runs(&mut self, id: &ScheduleId) {
        let spec = &self.cluster.timetable.schedules[id].spec;
        if spec.missed != Missed::Skip || !self.cluster.follows(SKIP_MISSED_JOBS) {
            return;
        }
        let allowed = millis(spec.missed_after);
        let mut deadlines = Vec::new();
        for path in self.cluster.jobs_at(&id.mailbox) {
            match self.cluster.process(&path).and_then(Process::unstarted_time) {
                Some(time) if time + allowed > self.wall() => deadlines.push(time + allowed),
                Some(_) => self.drop_waiting_run(&path),
                None => {}
            }
        }
        self.cluster
            .records()
            .timetable
            .edit(id, |schedule| schedule.missed_at = deadlines.into_iter().min());
    }

    /// Drops the run for a scheduled time, unless its process has started.
    fn drop_waiting_run(&mut self, path: &Path) {
        let process = self.cluster.process(path).filter(|process| !process.has_dropped_run());
        let Some(time) = process.and_then(Process::unstarted_time) else {
            return;
        };
        self.job(path).start = JobStart::Dropped;
        match self.cluster.run(path).cloned() {
            Some(run) if run.awaits_dependency() => self.stop_run(path, StopReason::Skipped),
            // Only the node knows whether the process has started. If it has not, the node gives the run back.
            Some(run) => self.touch(&run.node, run.session),
            None => {
                self.stand_down(path);
                self.skip_time(path, time);
            }
        }
    }

    /// Counts the time of a dropped run as skipped, and lets the job wait for the next one. The job must be down.
    pub fn skip_time(&mut self, path: &Path, time: u64) {
        if !self.job(path).paused {
            self.report(path, None, EventFacts::JobMissed { time });
        }
        self.start_process(path, Duration::ZERO);
    }

    /// Pauses or resumes a cron job. The error is the rest of a sentence that begins with the path.
    pub(super) fn pause_jobs(&mut self, path: &Path, paused: bool) -> Result<Vec<Difference>, String> {
        let Some(schedule) = self.cluster.job_schedule(path) else {
            return Err(format!(
                "has no cron schedule to pause or resume: `pando stop {path}` stops it"
            ));
        };
        if let Some(pool) = path.parent()
            && self.cluster.is_on_every_node(path)
        {
            return Err(format!(
                "shares its schedule with other nodes: pause or resume {pool}, or use `pando stop {path}`"
            ));
        }
        if (schedule.is_paused || is_paused(&self.cluster, path)) == paused {
            return Ok(Vec::new());
        }
        if self.cluster.follows(PAUSE_JOB_SCHEDULES)
            && let Some(id) = self.cluster.timetable.id_of_job(path).cloned()
        {
            self.cluster
                .records()
                .timetable
                .edit(&id, |schedule| schedule.is_paused = paused);
        }
        for job in self.cluster.jobs_at(path) {
            self.job(&job).paused = paused;
            if paused && self.cluster.follows(PAUSE_JOB_SCHEDULES) {
                self.drop_waiting_run(&job);
            }
        }
        let (facts, verb) = if paused {
            (EventFacts::JobPaused, "paused")
        } else {
            (EventFacts::JobResumed, "resumed")
        };
        self.report(path, None, facts);
        Ok(vec![Difference {
            keys: vec![verb.into()],
            ..Difference::new(path.clone(), DifferenceKind::Changed)
        }])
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
        old.values()
            .for_each(|(id, _)| self.cluster.records().timetable.remove(id));
        for (path, spec) in tree.into_iter().flat_map(TreeSpec::cron_jobs) {
            let known = old.remove(&path);
            let is_paused = known.as_ref().is_some_and(|(_, known)| known.is_paused);
            let cron = spec.cron.clone();
            let zone = spec.zone.clone();
            let id = ScheduleId {
                mailbox: path,
                cron,
                zone,
                twin: 0,
                is_of_job: true,
            };
            let position = match known {
                Some((same, known)) if same == id => known.position.clone(),
                // For a new or edited schedule, only times after now may fire. If the old schedule has already handled
                // a later time, because an earlier leader's clock was ahead, begin after that time instead. Otherwise
                // it could fire twice.
                other => {
                    let handled = other.map_or(0, |(_, known)| known.position.handled).max(self.wall());
                    SchedulePosition {
                        handled,
                        next: NextTime::Unplanned,
                        failed_at: 0,
                    }
                }
            };
            let schedule = Schedule {
                is_paused,
                ..Schedule::new(spec.clone(), position)
            };
            self.cluster.records().timetable.insert(id.clone(), Arc::new(schedule));
            self.review_waiting_runs(&id);
        }
        // The jobs that remain in `old` have no schedule any more. Clear their `paused` flag, so that a schedule that
        // is added later does not begin paused.
        for path in old.keys() {
            if self.cluster.process(path).is_some_and(|process| process.job.is_some()) {
                let job = self.job(path);
                job.paused = false;
                job.last_times = [0; 2];
                job.first_time = 0;
            }
        }
    }
}

fn is_paused(cluster: &Cluster, path: &Path) -> bool {
    cluster
        .process(path)
        .and_then(|process| process.job.as_ref())
        .is_some_and(|job| job.paused)
}
