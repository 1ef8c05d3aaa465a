//! Models the runs with `on_disconnect = "keep"` on silent nodes, and compares them with the state after each step.

use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::session::Observation;
use pando_supervision::cluster::{Run, Stage};
use pando_supervision::state::dependency_waits::DependencyStage;
use pando_supervision::{Cluster, Command, EndProof};

use super::payers::Step;

/// What must hold of runs that outlive their lease.
pub fn check(step: Step<'_>) -> Result<(), String> {
    what_a_runner_names_goes_on_under_its_session(step)?;
    the_end_of_a_lease_ends_nothing_that_is_kept(step)?;
    only_a_report_of_its_node_brings_a_copy_back(step)
}

/// Whether the run at `path` is a copy that counted as lost before this step.
pub fn is_taken_back(before: &Cluster, after: &Cluster, path: &Path) -> bool {
    let copy_and_run = before.copy_of(path).zip(after.run(path));
    copy_and_run.is_some_and(|(copy, run)| (copy.incarnation, &copy.node) == (run.incarnation, &run.node))
}

fn only_a_report_of_its_node_brings_a_copy_back(step: Step<'_>) -> Result<(), String> {
    for path in step
        .after
        .members
        .keys()
        .filter(|path| is_taken_back(step.before, step.after, path))
    {
        let is_named = matches!(step.observation(), Some(Observation::Kept { runs, .. }) if runs.iter().any(|run| run.path == *path));
        if !is_named
            || step
                .before
                .run(path)
                .is_some_and(|replacement| matches!(replacement.stage, Stage::Ready { .. }))
        {
            return Err(format!(
                "a copy goes on only if its node reports it before its replacement is ready: {path}"
            ));
        }
    }
    Ok(())
}

fn what_a_runner_names_goes_on_under_its_session(step: Step<'_>) -> Result<(), String> {
    let Command::Observe { node, session, .. } = step.command else {
        return Ok(());
    };
    let Some(Observation::Kept { sessions, runs }) = step.observation() else {
        return Ok(());
    };
    for named in runs {
        let Some(old) = step
            .before
            .run(&named.path)
            .filter(|old| old.incarnation == named.incarnation)
        else {
            continue;
        };
        let is_theirs =
            old.survives_disconnect && old.node == *node && old.session < *session && sessions.contains(&old.session);
        let goes_on = step
            .after
            .run(&named.path)
            .is_some_and(|run| (run.incarnation, run.session, run.stage) == (old.incarnation, *session, old.stage));
        // If the runner names both a copy and its replacement, only one of them can go on.
        if is_theirs && !goes_on && !is_taken_back(step.before, step.after, &named.path) {
            return Err(format!(
                "what a runner names goes on under its session: {named:?} does not"
            ));
        }
    }
    Ok(())
}

fn the_end_of_a_lease_ends_nothing_that_is_kept(step: Step<'_>) -> Result<(), String> {
    match step.command {
        Command::EndSession {
            node,
            session,
            proof: EndProof::Lease,
        } => kept_runs_are_unreachable(step, node, *session),
        Command::EndSessions(ends) => ends
            .iter()
            .try_for_each(|(node, session, _)| kept_runs_are_unreachable(step, node, *session)),
        _ => Ok(()),
    }
}

fn kept_runs_are_unreachable(step: Step<'_>, node: &NodeName, session: SessionId) -> Result<(), String> {
    let Some(known) = step.before.session(node, session).filter(|known| known.observed > 0) else {
        return Ok(());
    };
    for path in &known.assigned {
        let Some(old) = step.before.run(path).filter(|old| {
            old.survives_disconnect && !old.continues() && old.dependency_stage != DependencyStage::Waiting
        }) else {
            continue;
        };
        // It may be asked to end, for the sake of those that are lost.
        let same = |run: &Run| (run.incarnation, run.session) == (old.incarnation, old.session);
        if !step
            .after
            .run(path)
            .is_some_and(|run| same(run) && step.after.is_unreachable(run))
        {
            return Err(format!(
                "the end of a lease ends nothing that is kept: {path} of {node} {session} is not unreachable"
            ));
        }
    }
    Ok(())
}
