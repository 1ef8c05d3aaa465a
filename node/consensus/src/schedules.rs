//! Finds the scheduled messages that are due by the leader's wall clock, and computes the next cron times.

use pando_protocol::spec::{Missed, ScheduleSpec};
use pando_spec_file::cron::CronTimes;
use pando_supervision::state::schedules::{
    LaterTimes, NextTime, Schedule, ScheduleId, SchedulePosition, ScheduleStep, StepReason,
};
use pando_supervision::{Cluster, Command};

/// The most cron schedules that one log entry fires or advances. Further due schedules follow in the next entries.
const STEPS_AT_ONCE: usize = 100;
/// The leader counts this many missed times of a job one by one. It estimates the rest, so that the log does not stall.
const COUNTED_TIMES: usize = 200;
/// If the wall clock goes back by more than these three hours, cron schedules continue from the new time, as in Vixie
/// cron. Otherwise a schedule that once fired under a wrong date far in the future would stay silent until that date.
const CORRECTION_MILLIS: u64 = 3 * 3_600_000;

/// The wall-clock time before which a new leader starts no cron job. Until then it may still consider a dead node
/// alive, and a job that it placed there would count as failed. The default value delays nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct JobHold(pub u64);

impl JobHold {
    /// Returns when the leader should fire a cron schedule that is due at `due`. A schedule that starts a job waits
    /// until the time in `self`, so that a new leader can first notice dead nodes. But if the schedule skips firings
    /// that are later than `missed_after`, it waits at most half of that time.
    fn release(self, cluster: &Cluster, due: u64, id: &ScheduleId) -> u64 {
        if !id.is_of_job || self.0 <= due {
            return due;
        }
        let Schedule { spec, position, .. } = &*cluster.timetable.schedules[id];
        match (&position.next, spec.missed) {
            (NextTime::Unplanned | NextTime::Failed(_), _) => due,
            (NextTime::At(_), Missed::Once) => self.0,
            (NextTime::At(_), Missed::Skip) => self.0.min(due + spec.missed_after.as_millis() as u64 / 2),
        }
    }
}

/// The wall-clock time at which the next scheduled message or cron schedule is due. Cron jobs may be postponed until
/// `hold`, the time before which a new leader avoids starting them.
pub fn first_due(cluster: &Cluster, hold: JobHold) -> Option<u64> {
    let missed = cluster.timetable.by_missed.get_min().map(|(at, _)| *at);
    let mut first = cluster
        .timetable
        .mailboxes
        .get_min()
        .map(|(due, _)| *due)
        .into_iter()
        .chain(missed)
        .min();
    for (due, id) in &cluster.timetable.by_due {
        if first.is_some_and(|first| first <= *due) {
            break;
        }
        first = first.into_iter().chain([hold.release(cluster, *due, id)]).min();
    }
    first
}

/// The command that fires the messages and schedules that are due at the wall-clock time `now`, if there are any.
pub fn due_command(
    cluster: &Cluster,
    now: u64,
    hold: JobHold,
    is_memory_short: impl FnOnce() -> bool,
) -> Option<Command> {
    let timetable = &cluster.timetable;
    let is_due = first_due(cluster, hold)? <= now;
    let due = timetable.by_due.iter().take_while(|(due, _)| *due <= now);
    let due = due.filter(|(due, id)| hold.release(cluster, *due, id) <= now);
    let ahead = timetable
        .by_handled
        .iter()
        .rev()
        .take_while(|(handled, _)| is_far_ahead(*handled, now));
    let steps: Vec<_> = due
        .chain(ahead)
        .take(STEPS_AT_ONCE)
        .map(|(_, id)| step(id, &timetable.schedules[id], now))
        .collect();
    (is_due || !steps.is_empty()).then(|| Command::SendDue {
        is_memory_short: !steps.is_empty() && is_memory_short(),
        steps,
    })
}

fn is_far_ahead(handled: u64, now: u64) -> bool {
    handled.saturating_sub(now) > CORRECTION_MILLIS
}

fn step(id: &ScheduleId, schedule: &Schedule, now: u64) -> ScheduleStep {
    let spec = &schedule.spec;
    let from = schedule.position.clone();
    let missed_up_to = now.saturating_sub(spec.missed_after.as_millis() as u64);
    let (reason, handled) = match (&from.next, spec.missed) {
        _ if is_far_ahead(from.latest(), now) => (StepReason::ClockCorrected, from.handled.min(now)),
        (NextTime::Unplanned | NextTime::Failed(_), _) => (StepReason::Planned, from.handled),
        (&NextTime::At(time), _) if time > missed_up_to => (StepReason::Due(time), time),
        (&NextTime::At(time), Missed::Once) => (StepReason::Missed(time), now),
        (&NextTime::At(time), Missed::Skip) => (StepReason::Missed(time), missed_up_to),
    };
    let next = CronTimes::new(&spec.cron, &spec.zone).and_then(|times| times.after(handled));
    let next = next.map_or_else(|error| NextTime::Failed(error.to_string()), NextTime::At);
    let failed_at = if matches!(next, NextTime::Failed(_)) { now } else { 0 };
    let later = match reason {
        StepReason::Missed(first) if id.is_of_job && spec.missed == Missed::Skip => later_times(spec, first, handled),
        _ => None,
    };
    ScheduleStep {
        id: id.clone(),
        from,
        to: SchedulePosition {
            handled,
            next,
            failed_at,
        },
        reason,
        later,
    }
}

/// The times of a schedule after `first` and up to `end`, if there are any.
fn later_times(spec: &ScheduleSpec, first: u64, end: u64) -> Option<LaterTimes> {
    let times = CronTimes::new(&spec.cron, &spec.zone).ok()?;
    let all = std::iter::successors(Some(first), |time| times.after(*time).ok().filter(|next| *next <= end));
    let counted: Vec<u64> = all.take(COUNTED_TIMES).collect();
    let last: [u64; 2] = *counted.last_chunk()?;
    let mut count = counted.len() as u64 - 1;
    if counted.len() == COUNTED_TIMES {
        count = count * (end - first) / (last[1] - first);
    }
    Some(LaterTimes { count, last })
}
