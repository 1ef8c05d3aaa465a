//! Adds `recover`, `update = false` and the keys that resume failed work to the specs of the other random command sequences.

use std::sync::Arc;

use pando_protocol::ids::Path;
use pando_protocol::spec::{Recover, RecoverPace, SupervisorSpec, TreeSpec, Work};
use pando_supervision::cluster::Supervisor;

use super::picture::picture;
use super::rng::SeededRng;
use super::sim::Sim;
use super::specs::ms;
use super::{jobs, on_demand, outages, planned, policies};

/// A generator adds the keys if its seed has this bit. So the other seeds keep the sequences that once found a fault.
pub(super) const SEED_BIT: u64 = 1 << 62;

/// Runs one sequence. After the healing, no member may still wait for its recovery.
pub fn run(seed: u64, commands: usize) -> Result<Sim, String> {
    let features = [
        policies::run,
        jobs::run,
        on_demand::run,
        planned::run,
        outages::run,
        planned::run_with_homes,
    ];
    let sim = features[seed as usize % features.len()](seed | SEED_BIT, commands)?;
    let cluster = &sim.cluster;
    for (path, member) in &cluster.members {
        let may_start = path
            .parent()
            .is_none_or(|parent| cluster.supervisor(&parent).is_some_and(Supervisor::is_up));
        let stays_failed = member.failure().is_some() && cluster.recovery_of(path).is_some();
        let never_lasts = member
            .downtime
            .as_ref()
            .is_some_and(|one| cluster.healthy_run(&one.culprit).is_some());
        if may_start && (stays_failed || never_lasts) {
            return Err(format!(
                "{path} has not recovered: {:?}\n\n{}",
                member.downtime,
                picture(cluster)
            ));
        }
    }
    Ok(sim)
}

pub(super) fn draw_keys(rng: &mut SeededRng, spec: &mut TreeSpec) {
    if !spec.policies.recover.is_empty() {
        return;
    }
    let mut paths = Vec::from_iter(spec.children().into_iter().map(|(path, _)| path));
    paths.retain(|_| rng.once_in(6));
    paths.push(Path::root(&spec.name));
    for path in paths {
        let pace = RecoverPace {
            base: ms([10, 200][rng.below(2)]),
            cap: ms(1_000),
            healthy_for: ms([100, 3_000][rng.below(2)]),
            ..RecoverPace::default()
        };
        if !spec.policies.update.contains_key(&path) && rng.once_in(2) {
            spec.policies.no_update.insert(path.clone());
        }
        let policy = if rng.once_in(6) {
            Recover::Never
        } else {
            Recover::After(pace)
        };
        spec.policies.recover.insert(path, policy);
    }
    if rng.once_in(2) {
        add_resuming_keys(spec);
    }
}

fn add_resuming_keys(spec: &mut TreeSpec) {
    for policy in spec.policies.recover.values_mut() {
        if let Recover::After(pace) = policy {
            pace.one_start = true;
        }
    }
    spec.policies
        .update
        .values_mut()
        .for_each(|policy| policy.resume = true);
    retry_jobs_forever(&mut spec.root);
}

fn retry_jobs_forever(supervisor: &mut SupervisorSpec) {
    for child in &mut supervisor.children {
        match &mut child.work {
            Work::Supervisor(below) => retry_jobs_forever(below),
            Work::Process(process) if process.cron().is_none() => {
                if let Some(job) = &mut Arc::make_mut(process).job {
                    job.retries_forever = true;
                }
            }
            Work::Process(_) | Work::Pool(_) => {}
        }
    }
}
