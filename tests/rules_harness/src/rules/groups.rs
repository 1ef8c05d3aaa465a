//! Checks which members a group restart stops, against `docs/supervision.md`.

use pando_protocol::message::DifferenceKind;
use pando_protocol::spec::{Restart, Strategy};
use pando_supervision::cluster::{Body, DownReason, Group, Member, ProcessPhase, Stage, StopReason};
use pando_supervision::{Applied, Command, Done, EventKind};

use super::payers::Step;

/// Checks what a step did to groups.
pub fn check(step: Step<'_>, applied: &Applied) -> Result<(), String> {
    one_for_all_takes_all(step, applied)?;
    what_is_mended_waits_for_no_delay(step, applied)?;
    temporary_members_that_are_taken_down_are_gone(step)
}

/// Where a member of a `one_for_all` ended, the first of all children goes down, and so all do.
fn one_for_all_takes_all(step: Step<'_>, applied: &Applied) -> Result<(), String> {
    for event in applied
        .events
        .iter()
        .filter(|event| event.kind == EventKind::GroupRestarts)
    {
        let Some((path, supervisor)) = event
            .path
            .as_ref()
            .and_then(|path| Some((path, step.after.supervisor(path)?)))
        else {
            continue;
        };
        let Some(Group::TakingDown { from, .. }) = supervisor.group() else {
            continue;
        };
        if supervisor.strategy == Strategy::OneForAll && supervisor.children.first() != Some(from) {
            return Err(format!("one_for_all takes all down: {path} begins at {from}"));
        }
    }
    Ok(())
}

/// Where an operator restarts a member that is down with its group, or a new spec mends it, all of the group may start: at once, or with
/// the starts that are held back after a loss.
fn what_is_mended_waits_for_no_delay(step: Step<'_>, applied: &Applied) -> Result<(), String> {
    let (Command::Write(write), Ok(Done::Changed(changed))) = (step.command, &applied.outcome) else {
        return Ok(());
    };
    let known = step.before.clients.get(&write.client);
    if known.is_some_and(|client| client.replies.get(write.sequence).is_some()) {
        return Ok(()); // It was done before.
    }
    for difference in changed
        .differences
        .iter()
        .filter(|difference| difference.what == DifferenceKind::Restarted)
    {
        let path = &difference.path;
        if !step
            .after
            .member(path)
            .is_some_and(|member| member.is_down() && !member.is_held())
        {
            continue;
        }
        let group = path.parent().and_then(|parent| step.after.supervisor(&parent)?.group());
        let until = match group {
            Some(Group::TakingDown { not_before, .. }) => *not_before,
            Some(Group::Pending { pending, .. }) => pending.not_before,
            Some(Group::Settled | Group::Starting) | None => continue,
        };
        if until > step.now().max(step.after.head.rate_limited_until) {
            return Err(format!(
                "what is mended waits for no delay: {path} does until {until:?}"
            ));
        }
    }
    Ok(())
}

/// A temporary child that was stopped for the sake of its group does not come back.
fn temporary_members_that_are_taken_down_are_gone(step: Step<'_>) -> Result<(), String> {
    for (path, member) in &step.after.members {
        let above = path.parent().and_then(|parent| step.before.supervisor(&parent));
        let was_taken_down = above.is_some_and(|above| above.taken_down().iter().any(|id| id.as_str() == path.name()))
            && step.before.run(path).is_some_and(|run| {
                // What was never started is run with the next generation.
                run.stopping == Some(StopReason::Group) && run.stage != Stage::Assigned
            });
        let is_free = |member: &Member| !member.is_held() && !member.removed && member.restart == Restart::Temporary;
        let was_free = step.before.member(path).is_some_and(is_free);
        let Body::Process(process) = &member.body else { continue };
        if step
            .before
            .process(path)
            .is_some_and(|before| before.spec != process.spec)
        {
            continue; // An update or a revert has given it another spec, and so another run.
        }
        if step.after.is_job(path) {
            continue; // A job returns. It meets a group restart only if a new spec has changed the strategy since that began.
        }
        if was_taken_down && was_free && is_free(member) && process.phase == ProcessPhase::Down(DownReason::Supervisor)
        {
            let is_group_up = path
                .parent()
                .and_then(|parent| step.after.supervisor(&parent)?.group().cloned())
                .is_some();
            if is_group_up {
                return Err(format!(
                    "temporary members that are taken down are gone: {path} is to start again"
                ));
            }
        }
    }
    Ok(())
}
