//! Ends all faults after a random sequence, and checks that each child then runs or waits for an operator.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_protocol::deploy::{NewHome, PlannedChange};
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::message::Change;
use pando_protocol::view::{State, TreeRow, Verdict};
use pando_supervision::check::colocated_by;
use pando_supervision::{Command, report};

use super::picture::picture;
use super::sim::Sim;
use super::trees::{LABELS, LONGEST_DELAY};

/// After healing, within this and the largest configured delay, everything that should run is ready.
const WITHIN: Duration = Duration::from_secs(10);
/// No suspect waits longer for its trial.
const LONGEST_TRIAL_PAUSE: Duration = Duration::from_secs(300);
/// An update with the default policy takes 10 s for each process, and gives up on one after five minutes.
const LONGEST_UPDATE: Duration = Duration::from_secs(400);

/// Every machine comes back with every label; runners and children behave from here on. All have room for all, or `roomy_one` alone: then
/// what stays together may have to move there as one.
pub fn heal(sim: &mut Sim, roomy_one: Option<usize>) -> Result<(), String> {
    let first_rows = report::tree(&sim.cluster, None)
        .into_iter()
        .filter(|row| row.path.depth() == 1);
    if !first_rows.eq(report::roots(&sim.cluster)) {
        return Err("`status` and `tree` show different sums".into());
    }
    sim.jobs_succeed = true;
    let roomy_one = roomy_one.filter(|_| tied(sim).is_empty());
    let nodes: Vec<NodeName> = sim.runners.keys().cloned().collect();
    for (nth, node) in nodes.iter().enumerate() {
        sim.expire_old_sessions(node)?;
        sim.send_obituaries(node)?;
        // What is kept on one that is silent goes on.
        if sim.runners.get(node).is_some_and(|runner| runner.session.is_some()) {
            sim.lose(node, pando_supervision::EndProof::Obituary("healed".into()))?;
        }
        if let Some(runner) = sim.runners.get_mut(node) {
            if roomy_one.is_none_or(|roomy| roomy % nodes.len() == nth) {
                runner.slots = 1_000;
            }
            runner.labels = LABELS.iter().map(|label| label.parse().expect("a label")).collect();
        }
        sim.join(node, Vec::new())?;
        let undrain = sim.write(u128::MAX, Change::Undrain(node.clone()));
        sim.step(Command::Write(undrain))?;
    }
    sim.advance_to(sim.now + WITHIN + LONGEST_DELAY)?;
    // The operator may have tied colocated children to different nodes.
    for path in tied(sim) {
        if colocated_by(&sim.cluster, &path).is_some() {
            let release = sim.write(u128::MAX, Change::Planned(PlannedChange::Rehome(path, NewHome::Any)));
            sim.step(Command::Write(release))?;
            sim.advance_to(sim.now + WITHIN + LONGEST_DELAY)?;
        }
    }
    // A child that is suspected of taking nodes down pauses for longer than any configured delay.
    if !sim.cluster.head.loss_watch.suspects.is_empty()
        && let Some(&(last, _)) = sim.cluster.timers.get_max()
    {
        sim.advance_to(last.min(sim.now + LONGEST_TRIAL_PAUSE) + WITHIN + LONGEST_DELAY)?;
    }
    let mut stopped = BTreeSet::new();
    while let Some(path) = whom_to_stop(sim) {
        if !stopped.insert(path.clone()) {
            return Err(format!("{path} was stopped, as was asked, and is to be stopped again"));
        }
        let stop = sim.write(u128::MAX, Change::Stop(path));
        sim.step(Command::Write(stop))?;
        sim.advance_to(sim.now + WITHIN + LONGEST_DELAY)?;
    }
    let limit = sim.now + LONGEST_UPDATE;
    while is_updating(sim) && sim.now < limit && everything_runs_or_waits_for_an_operator(sim).is_err() {
        sim.advance_to(sim.now + WITHIN + LONGEST_DELAY)?;
    }
    everything_runs_or_waits_for_an_operator(sim).map_err(|broken| format!("{broken}\n\n{}", picture(&sim.cluster)))
}

fn is_updating(sim: &Sim) -> bool {
    let mut rollouts = sim.cluster.rollouts.scopes().values();
    rollouts.any(|rollout| rollout.halted.is_none())
}

fn tied(sim: &Sim) -> Vec<Path> {
    let has_home = |path: &&Path| sim.cluster.process(path).is_some_and(|process| process.home.is_some());
    sim.cluster.members.keys().filter(has_home).cloned().collect()
}

/// What a waiting child asks an operator to end, or what has its port, because only that makes room for it. It is done: the word must be true.
fn whom_to_stop(sim: &Sim) -> Option<Path> {
    let rows = report::tree(&sim.cluster, None);
    let asks = |row: TreeRow| Some(row.waiting?.split_once("`pando stop ")?.1.split_once('`')?.0.to_owned());
    let has_its_port = |row: &TreeRow| {
        let (before, _) = row.waiting.as_ref()?.split_once(" on port ")?;
        Some(before.rsplit_once(' ')?.1.to_owned())
    };
    let holder = rows
        .iter()
        .filter(|row| row.state == State::Waiting)
        .find_map(has_its_port);
    rows.into_iter()
        .find_map(asks)
        .or(holder)
        .map(|path| path.parse().expect("a path"))
}

fn everything_runs_or_waits_for_an_operator(sim: &Sim) -> Result<(), String> {
    for row in report::tree(&sim.cluster, None) {
        let explained = report::explain(&sim.cluster, &row.path);
        let next = explained.map(|explained| explained.next).unwrap_or_default();
        let waits_for_an_operator = row.waiting.as_ref().is_some_and(|waiting| waiting.contains("`pando "));
        let is_whole = match row.state {
            State::Running => true,
            State::Waiting if sim.cluster.is_cron_job(&row.path) && next.contains("`pando job run") => true,
            State::Waiting if waits_for_an_operator => true,
            State::Stopped | State::Finished | State::Failed => next.contains("`pando "),
            State::Waiting
            | State::BackingOff
            | State::Starting
            | State::Started
            | State::Stopping
            | State::Unreachable => false,
        };
        if row.verdict == Verdict::Looping {
            return Err(format!("after healing no child is looping: {row:?}"));
        }
        if !is_whole {
            return Err(format!(
                "after healing everything runs or waits for an operator: {row:?}, next: {next}"
            ));
        }
        let root = row.path.depth() == 1;
        let settled = report::settled(&sim.cluster, &row.path);
        let is_open = settled.as_ref().is_some_and(|settled| {
            let misses = |missing: &String| !missing.contains("`pando ");
            !settled.whole && settled.failed.is_none() && settled.stuck.is_none() && settled.missing.iter().any(misses)
        });
        if root && is_open {
            return Err(format!("after healing every tree is whole or failed: {settled:?}"));
        }
    }
    Ok(())
}
