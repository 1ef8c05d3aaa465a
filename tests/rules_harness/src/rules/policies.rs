//! Generates random command sequences whose trees have `update`, `after` and `when_spent`, and are scaled and reverted.

use std::sync::Arc;

use pando_protocol::ids::Path;
use pando_protocol::mail::Leftover;
use pando_protocol::message::Change;
use pando_protocol::spec::{Otherwise, Pool, SupervisorSpec, TreePolicies, TreeSpec, UpdatePolicy, WhenSpent, Work};
use pando_supervision::{Cluster, Command, RULES};

use super::generator::{Generator, story};
use super::healing::heal;
use super::replay::restore;
use super::rng::SeededRng;
use super::sim::Sim;
use super::specs::{budget, ms};
use super::trees::vary;

/// Runs one sequence of at least `commands` commands. Then it heals the cluster and lets every update finish.
pub fn run(seed: u64, commands: usize) -> Result<Sim, String> {
    run_with(seed, commands, |generator| generator.rewrite = with_policies)
}

pub(super) fn run_with(seed: u64, commands: usize, prepare: fn(&mut Generator)) -> Result<Sim, String> {
    let mut generator = Generator::new(seed);
    prepare(&mut generator);
    match play(&mut generator, SeededRng::new(!seed), commands).and_then(|()| finish(&mut generator.sim)) {
        Ok(()) => Ok(generator.sim),
        Err(broken) => Err(format!("{broken}\n\n{}", story(&generator.sim))),
    }
}

fn play(generator: &mut Generator, mut rng: SeededRng, commands: usize) -> Result<(), String> {
    generator.sim.step(Command::RaiseRules(RULES))?;
    for node in generator.sim.runners.clone().keys() {
        generator.sim.join(node, Vec::new())?;
    }
    while generator.sim.log.len() < commands {
        generator.act()?;
        let sim = &mut generator.sim;
        match rng.below(40) {
            // Without calm moments, hardly any update would get past its first process.
            0..3 => sim.advance_to(sim.now + ms(300))?,
            3 => {
                let restored = restore(&sim.cluster)?;
                if std::mem::replace(&mut sim.cluster, restored) != sim.cluster {
                    return Err("a snapshot changes the state".into());
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// A child may rightly wait forever for a stopped dependency, so the dependencies are removed first.
pub(super) fn finish(sim: &mut Sim) -> Result<(), String> {
    let mut evidence = String::new();
    for _ in 0..2 {
        for tree in sim.cluster.trees.clone().values() {
            let mut spec = tree.as_ref().clone();
            spec.policies.after.clear();
            spec.policies
                .update
                .values_mut()
                .for_each(|policy| policy.otherwise = Otherwise::Halt);
            let write = sim.write(1, Change::Apply(spec));
            if let Err(refusal) = sim.step(Command::Write(write))?.outcome {
                evidence += &format!("\nthe spec without dependencies was refused: {refusal}");
            }
        }
        let has_dependencies = sim.cluster.kept_specs().any(|spec| !spec.policies.after.is_empty());
        let waits = ["its dependency", "the dependency", "has not succeeded yet"];
        let waits_for_one = |text: &str| waits.iter().any(|wait| text.contains(wait));
        match heal(sim, None) {
            // Before the first healing, a spec can be refused because no node is up.
            Err(broken) if has_dependencies && waits_for_one(&broken) && broken.starts_with("after healing") => {
                evidence += &format!("\n{broken}");
            }
            healed => return healed,
        }
    }
    Err(format!(
        "children still wait for dependencies that were removed{evidence}"
    ))
}

pub(super) fn with_policies(rng: &mut SeededRng, cluster: &Cluster, change: Change) -> Change {
    let trees: Vec<&Arc<TreeSpec>> = cluster.trees.values().collect();
    let is_pool = |path: &&Path| cluster.supervisor(path).is_some_and(|supervisor| supervisor.is_pool);
    let pools: Vec<&Path> = cluster.members.keys().filter(is_pool).collect();
    let mut spec = match (rng.below(12), rng.pick(&trees), change) {
        (0, Some(tree), _) => {
            let to = rng.once_in(3).then(|| rng.below(6) as u64);
            return Change::Revert {
                tree: tree.name.clone(),
                to,
                leftover: Leftover::Refuse,
            };
        }
        (1, ..) if let Some(pool) = rng.pick(&pools) => {
            return Change::Scale {
                pool: (*pool).clone(),
                count: [1, 2, 4][rng.below(3)],
            };
        }
        (2, Some(tree), _) => return Change::Apply(tree.as_ref().clone()),
        (3..6, Some(tree), _) => {
            let mut spec = tree.as_ref().clone();
            new_version(rng, &mut spec.root, false);
            return Change::Apply(spec);
        }
        (_, _, Change::Apply(mut spec)) => match cluster.trees.get(&spec.name) {
            Some(current) => vary(rng, &TreeSpec::new(spec.name, current.root.clone())),
            None => {
                spec.root.children.truncate(6);
                new_version(rng, &mut spec.root, true);
                spec
            }
        },
        (_, _, other) => return other,
    };
    draw_policies(rng, cluster, &mut spec);
    Change::Apply(spec)
}

/// Changes the commands of most processes. With `makes_pools`, some of them become pools.
fn new_version(rng: &mut SeededRng, spec: &mut SupervisorSpec, makes_pools: bool) {
    for child in &mut spec.children {
        match &mut child.work {
            Work::Supervisor(below) => {
                below.children.truncate(6);
                new_version(rng, below, makes_pools);
            }
            Work::Process(process) if makes_pools && !child.significant && rng.once_in(3) => {
                child.work = Work::Pool(Pool {
                    count: 3,
                    intensity: budget(1, 10),
                    process: process.clone(),
                });
            }
            Work::Process(process) | Work::Pool(Pool { process, .. }) => {
                Arc::make_mut(process).command.program = format!("v{}", rng.below(3));
            }
        }
    }
}

fn draw_policies(rng: &mut SeededRng, cluster: &Cluster, spec: &mut TreeSpec) {
    let own: Vec<Path> = spec
        .children()
        .into_iter()
        .map(|(path, _)| path)
        .chain([Path::root(&spec.name)])
        .collect();
    let all: Vec<&Path> = own.iter().chain(cluster.members.keys()).collect();
    for (path, key) in own.iter().flat_map(|path| [0, 1, 2].map(|key| (path, key))) {
        let valid = spec.policies.clone();
        let TreePolicies {
            update,
            after,
            when_spent,
            ..
        } = &mut spec.policies;
        match key {
            0 if rng.once_in(5) != (path.depth() == 1) => {
                let policy = UpdatePolicy {
                    at_once: [1, 1, 2][rng.below(3)],
                    healthy_for: ms([0, 50, 200][rng.below(3)]),
                    within: ms([1_000, 5_000][rng.below(2)]),
                    otherwise: [Otherwise::Halt, Otherwise::Revert][rng.below(2)],
                    ..UpdatePolicy::default()
                };
                update.insert(path.clone(), policy);
            }
            1 if rng.once_in(3) => {
                let needs = (0..=rng.below(2)).filter_map(|_| rng.pick(&all).copied().cloned());
                after.insert(path.clone(), needs.collect());
            }
            2 if rng.once_in(3) => {
                when_spent.insert(
                    path.clone(),
                    if rng.once_in(4) {
                        WhenSpent::Escalate
                    } else {
                        WhenSpent::Hold
                    },
                );
            }
            _ => continue,
        }
        if spec.check().is_err() {
            spec.policies = valid;
        }
    }
}
