//! Checks the invariants of jobs. `rules/copies.rs` checks that no job runs twice for one scheduled time.

use std::collections::BTreeSet;

use pando_protocol::ids::Path;
use pando_supervision::cluster::{Cluster, Stage, StopReason};

use super::{Broken, processes};

pub(super) fn each_job_has_its_schedule_and_its_timeout(cluster: &Cluster) -> Result<(), Broken> {
    let trees = cluster.trees.values().filter(|tree| {
        cluster
            .member(&Path::root(&tree.name))
            .is_some_and(|root| !root.removed)
    });
    let wanted: BTreeSet<Path> = trees.flat_map(|tree| tree.cron_jobs().map(|(path, _)| path)).collect();
    let known = cluster
        .timetable
        .schedules
        .keys()
        .filter(|id| id.is_of_job)
        .map(|id| &id.mailbox);
    let known: Vec<&Path> = known.collect();
    if !known.iter().copied().eq(&wanted) {
        return Err(format!("the cron jobs are {wanted:?}, and the schedules {known:?}"));
    }
    for (path, member, process) in processes(cluster) {
        let deadline = process.job.as_ref().and_then(|job| job.deadline);
        // The spec that gave a removed job its timeout is gone.
        let has_timeout = if member.removed {
            deadline.is_some()
        } else {
            cluster.job_timeout(path).is_some()
        };
        let has_limit = process.runs_to_its_end() && has_timeout;
        let run = cluster
            .run(path)
            .filter(|run| has_limit && run.stage != Stage::Assigned);
        let has_timer = deadline.is_some_and(|at| cluster.timers.contains(&(at, path.clone())));
        if run.map_or(deadline.is_some(), |run| run.stopping.is_none() && !has_timer) {
            return Err(format!(
                "{path} has the deadline {deadline:?}, and a timer: {has_timer}"
            ));
        }
        let waits = cluster.pending_at(path).is_some();
        if process.spec.job.is_some() && waits && process.occasion().is_none() {
            return Err(format!("{path} waits to run, and nothing has asked for that"));
        }
    }
    Ok(())
}

pub(super) fn a_job_costs_no_budget_and_outlasts_new_specs(before: &Cluster, after: &Cluster) -> Result<(), Broken> {
    for (path, member, process) in processes(before).filter(|(path, ..)| before.is_job(path) && after.is_job(path)) {
        if after
            .member(path)
            .is_some_and(|now| now.charged_restarts() > member.charged_restarts())
        {
            return Err(format!("a budget pays for {path}"));
        }
        let old = before
            .run(path)
            .filter(|run| process.runs_to_its_end() && run.stopping.is_none());
        let same = old.and_then(|old| after.run(path).filter(|run| run.incarnation == old.incarnation));
        let has_new_spec = after.process(path).is_some_and(|now| now.spec != process.spec);
        let is_removed = after.member(path).is_some_and(|now| now.removed);
        if same.is_some_and(|run| !is_removed && (has_new_spec || run.stopping == Some(StopReason::Update))) {
            return Err(format!("a new spec disturbs the run of {path}"));
        }
    }
    Ok(())
}
