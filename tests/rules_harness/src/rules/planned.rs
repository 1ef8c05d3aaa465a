//! Generates random command sequences with extra workers, rolling restarts, moves, files and `every_node` pools.

use std::sync::Arc;

use pando_protocol::deploy::{MoveGoal, NewHome, PlannedChange};
use pando_protocol::ids::Path;
use pando_protocol::mail::Leftover;
use pando_protocol::message::Change;
use pando_protocol::on_demand::{OnDemand, Parameters};
use pando_protocol::spec::{Pool, SupervisorSpec, Work};
use pando_supervision::Cluster;
use pando_supervision::placement::balance;

use super::policies::{run_with, with_policies};
use super::rng::SeededRng;
use super::sim::Sim;

/// Runs one sequence of at least `commands` commands, and then heals the cluster.
pub fn run(seed: u64, commands: usize) -> Result<Sim, String> {
    run_with(seed, commands, |generator| {
        generator.rewrite = with_planned_work;
        generator.sim.announces_versions = true;
    })
}

/// The same, with children that stay on their nodes.
pub fn run_with_homes(seed: u64, commands: usize) -> Result<Sim, String> {
    run_with(seed, commands, |generator| {
        generator.rewrite = with_homes;
        generator.sim.announces_versions = true;
    })
}

fn with_homes(rng: &mut SeededRng, cluster: &Cluster, change: Change) -> Change {
    let tied = Vec::from_iter(
        cluster
            .members
            .keys()
            .filter(|path| cluster.process(path).is_some_and(|one| one.home.is_some())),
    );
    let nodes = Vec::from_iter(cluster.nodes.keys().cloned());
    let rehome = |path: &Path, home| Change::Planned(PlannedChange::Rehome(path.clone(), home));
    match (rng.below(16), rng.pick(&tied), rng.pick(&nodes).cloned()) {
        (0, Some(path), _) => return rehome(path, NewHome::Any),
        (1, Some(path), Some(node)) => return rehome(path, NewHome::Node(node)),
        (2, _, Some(node)) => return Change::Planned(PlannedChange::ExpectReturn(node)),
        _ => {}
    }
    match with_planned_work(rng, cluster, change) {
        Change::Apply(mut spec) if !rng.once_in(5) => {
            let valid = spec.clone();
            spec.policies.update.values_mut().for_each(|policy| policy.extra = 0);
            let_first_children_stay(&mut spec.root);
            Change::Apply(if spec.check().is_ok() { spec } else { valid })
        }
        other => other,
    }
}

fn let_first_children_stay(spec: &mut SupervisorSpec) {
    for (position, child) in spec.children.iter_mut().enumerate() {
        match &mut child.work {
            Work::Supervisor(below) => let_first_children_stay(below),
            Work::Process(process) | Work::Pool(Pool { process, .. }) => {
                Arc::make_mut(process).place.stay = position == 0;
            }
        }
    }
}

pub(super) fn with_planned_work(rng: &mut SeededRng, cluster: &Cluster, change: Change) -> Change {
    let is_pool = |path: &&Path| cluster.supervisor(path).is_some_and(|supervisor| supervisor.is_pool);
    let pools: Vec<&Path> = cluster.members.keys().filter(is_pool).collect();
    let nodes: Vec<_> = cluster.nodes.keys().collect();
    let moves = |goal| Change::Planned(PlannedChange::Move(balance::moves(cluster, &goal)));
    match (rng.below(12), rng.pick(&pools), rng.pick(&nodes)) {
        (0 | 1, Some(pool), _) => return Change::Restart((*pool).clone()),
        (2, Some(_), _) => return moves(MoveGoal::Rebalance(None)),
        (3, Some(_), Some(node)) => return moves(MoveGoal::Leave((*node).clone())),
        (4, Some(_), Some(node)) => return Change::Drain((*node).clone()),
        _ => {}
    }
    match with_policies(rng, cluster, change) {
        Change::Apply(mut spec) => {
            let valid = spec.clone();
            spec.policies
                .update
                .values_mut()
                .for_each(|policy| policy.extra = [0, 1, 1, 2][rng.below(4)]);
            put_pools_on_every_node(rng, &mut spec.root);
            Change::Apply(if spec.check().is_ok() { spec } else { valid })
        }
        Change::Revert { tree, to, .. } if rng.once_in(2) => Change::Planned(PlannedChange::RevertKeepingSizes {
            tree,
            to,
            leftover: Leftover::Refuse,
        }),
        other => other,
    }
}

fn put_pools_on_every_node(rng: &mut SeededRng, spec: &mut SupervisorSpec) {
    for child in &mut spec.children {
        match &mut child.work {
            Work::Supervisor(below) => put_pools_on_every_node(rng, below),
            Work::Pool(Pool { process, count, .. }) if rng.once_in(5) => {
                *count = 10;
                let process = Arc::make_mut(process);
                process.on_demand = Some(Box::new(OnDemand::Template(Parameters::default())));
                process.on_every_node = true;
            }
            Work::Pool(_) | Work::Process(_) => {}
        }
    }
}
