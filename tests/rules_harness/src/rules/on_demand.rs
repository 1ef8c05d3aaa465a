//! Generates random command sequences whose trees have templates, with children that are spawned and despawned.

use std::sync::Arc;

use pando_protocol::ids::Path;
use pando_protocol::message::Change;
use pando_protocol::on_demand::{OnDemand, OnDemandChange};
use pando_protocol::spec::{SupervisorSpec, Work};
use pando_supervision::Cluster;

use super::policies::{run_with, with_policies};
use super::rng::SeededRng;
use super::sim::Sim;
use super::specs::path;

/// Runs one sequence of at least `commands` commands, and then heals the cluster.
pub fn run(seed: u64, commands: usize) -> Result<Sim, String> {
    run_with(seed, commands, |generator| {
        generator.rewrite = with_templates;
        generator.sim.announces_versions = true;
    })
}

/// The request for a child with these values.
pub fn spawn(child: &str, values: &[(&str, &str)]) -> Change {
    let values = values.iter().map(|(name, value)| ((*name).into(), (*value).into()));
    Change::OnDemand(OnDemandChange::Spawn(path(child), values.collect()))
}

/// The request that ends a child.
pub fn despawn(child: &str) -> Change {
    Change::OnDemand(OnDemandChange::Despawn(path(child)))
}

fn with_templates(rng: &mut SeededRng, cluster: &Cluster, change: Change) -> Change {
    let templates: Vec<&Path> = cluster
        .members
        .iter()
        .filter(|(_, member)| member.is_template())
        .map(|(at, _)| at)
        .collect();
    if let Some(template) = rng.pick(&templates) {
        let child = format!("{template}/{}", ["a", "b", "c", "7"][rng.below(4)]);
        match rng.below(8) {
            0..3 => return spawn(&child, &[("user", "alice")]),
            3 => return despawn(&child),
            _ => {}
        }
    }
    let mut change = with_policies(rng, cluster, change);
    if let Change::Apply(spec) = &mut change {
        turn_pools_into_templates(&mut spec.root);
    }
    change
}

fn turn_pools_into_templates(spec: &mut SupervisorSpec) {
    for child in &mut spec.children {
        match &mut child.work {
            Work::Supervisor(below) => turn_pools_into_templates(below),
            Work::Pool(pool) => {
                Arc::make_mut(&mut pool.process).on_demand =
                    Some(Box::new(OnDemand::Template([("user".into(), None)].into())));
            }
            Work::Process(_) => {}
        }
    }
}
