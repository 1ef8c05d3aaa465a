//! Finds cron schedules that skip times because the clock was set back.

use pando_node_consensus::troubles::TroubleKind;
use pando_protocol::problem::Problem;
use pando_protocol::problem::Severity::Warning;
use pando_protocol::timestamp;
use pando_spec_file::cron::CronTimes;
use pando_supervision::check::is_held_or_removed;
use pando_supervision::state::schedules::ScheduleId;

use super::ProblemKind;
use super::facts::Facts;

/// A schedule that is less than this ahead is no problem. It loses at most one time, and clocks always differ a little.
const TOLERANCE_MS: u64 = 60_000;
/// At most this many schedules are examined, beginning with the one that is furthest ahead.
const EXAMINED: usize = 1_000;

/// All schedules share one problem, because they share its cause.
pub(super) fn ahead_of_the_clock(facts: &Facts<'_>) -> Option<Problem> {
    if has_wrong_clock(facts) {
        return None;
    }
    let latest_first = facts.cluster.timetable.by_handled.iter().rev().take(EXAMINED);
    let mut ahead = latest_first.take_while(|(handled, _)| *handled > facts.seen.wall + TOLERANCE_MS);
    let (handled, id) = ahead.find(|(_, id)| leaves_out_a_time(facts, id))?;
    let title = "Cron schedules wait, because the clock was set back";
    let cause = format!(
        "{} has already passed its times up to {}, and no time fires twice",
        id.mailbox,
        timestamp::to_second(*handled)
    );
    Some(
        ProblemKind::SchedulesAhead
            .at("cluster", Warning, title.into())
            .because(cause)
            .advising("they resume after that time; until then, use `pando job run` or `pando send`"),
    )
}

/// Schedules follow the time of the majority, so a voter with another time cannot judge them.
fn has_wrong_clock(facts: &Facts<'_>) -> bool {
    let mut troubles = facts.seen.troubles.iter().map(|(trouble, _)| trouble);
    troubles.any(|one| one.node == *facts.seen.own && TroubleKind::of(one) == Some(TroubleKind::WrongClock))
}

fn leaves_out_a_time(facts: &Facts<'_>, id: &ScheduleId) -> bool {
    let schedule = &facts.cluster.timetable.schedules[id];
    let is_stopped = facts.cluster.member(&id.mailbox).is_some() && is_held_or_removed(facts.cluster, &id.mailbox);
    if schedule.is_paused || is_stopped {
        return false;
    }
    let next = CronTimes::new(&id.cron, &id.zone).and_then(|times| times.after(facts.seen.wall));
    next.is_ok_and(|next| next <= schedule.position.handled)
}
