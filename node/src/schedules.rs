//! The leader's part of scheduled messages: it finds what is due by its wall clock, and computes the next cron times.

use pando_protocol::added::OWED_TIMES;
use pando_protocol::cron::CronTimes;
use pando_protocol::spec::Missed;
use pando_supervision::state::schedules::{NextTime, Schedule, ScheduleId, SchedulePosition, ScheduleStep, StepReason};
use pando_supervision::{Cluster, Command};

/// The schedules that one log entry moves on. The others follow in the next entries.
const STEPS_AT_ONCE: usize = 100;
/// As in Vixie cron, a clock that goes back by more than three hours is taken as corrected. Otherwise one wrong date
/// could silence a schedule for years.
const CORRECTION_MILLIS: u64 = 3 * 3_600_000;

/// The command for what is due at the wall-clock time `now`, if anything is.
pub fn due_command(cluster: &Cluster, now: u64, is_memory_short: impl FnOnce() -> bool) -> Option<Command> {
    let timetable = &cluster.timetable;
    let is_due = timetable.first_due()? <= now;
    let due = timetable.by_due.iter().take_while(|(due, _)| *due <= now);
    let ahead = timetable.by_handled.iter().rev().take_while(|(handled, _)| is_far_ahead(*handled, now));
    let keeps_times = cluster.head.rules >= OWED_TIMES.since;
    let steps: Vec<_> = due
        .chain(ahead)
        .take(STEPS_AT_ONCE)
        .map(|(_, id)| step(id, &timetable.schedules[id], now, keeps_times))
        .collect();
    (is_due || !steps.is_empty())
        .then(|| Command::SendDue { is_memory_short: !steps.is_empty() && is_memory_short(), steps })
}

fn is_far_ahead(handled: u64, now: u64) -> bool {
    handled.saturating_sub(now) > CORRECTION_MILLIS
}

fn step(id: &ScheduleId, schedule: &Schedule, now: u64, keeps_times: bool) -> ScheduleStep {
    let (spec, from) = (&schedule.spec, schedule.position.clone());
    let missed_up_to = now.saturating_sub(spec.missed_after.as_millis() as u64);
    let (reason, handled) = match (&from.next, spec.missed) {
        _ if is_far_ahead(from.latest(), now) => (StepReason::ClockCorrected, from.handled.min(now)),
        (NextTime::Failed(_), _) if !keeps_times => (StepReason::Planned, now),
        (NextTime::Unplanned | NextTime::Failed(_), _) => (StepReason::Planned, from.handled),
        (&NextTime::At(time), _) if time > missed_up_to => (StepReason::Due(time), time),
        (&NextTime::At(time), Missed::Once) => (StepReason::Missed(time), now),
        (&NextTime::At(time), Missed::Skip) => (StepReason::Missed(time), missed_up_to),
    };
    let next = CronTimes::new(&spec.cron, &spec.zone).and_then(|times| times.after(handled));
    let next = next.map_or_else(|error| NextTime::Failed(error.to_string()), NextTime::At);
    let failed_at = if keeps_times && matches!(next, NextTime::Failed(_)) { now } else { 0 };
    ScheduleStep { id: id.clone(), from, to: SchedulePosition { handled, next, failed_at }, reason }
}
