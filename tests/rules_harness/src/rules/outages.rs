//! Generates random command sequences that cut off children with `on_disconnect = "continue"` or `stop_after`.

use std::sync::Arc;

use pando_protocol::ids::NodeName;
use pando_protocol::message::Change;
use pando_protocol::spec::{OnDisconnect, Pool, SupervisorSpec, Work};
use pando_supervision::{Cluster, Command, EndProof, RULES};

use super::generator::{Generator, story};
use super::policies::{finish, with_policies};
use super::replay::restore;
use super::rng::SeededRng;
use super::sim::Sim;
use super::specs::ms;

/// Runs one sequence of at least `commands` commands, and then heals the cluster. Every third one has policies too.
pub fn run(seed: u64, commands: usize) -> Result<Sim, String> {
    let mut generator = Generator::new(seed);
    generator.sim.announces_versions = true;
    generator.rewrite = match seed % 3 {
        0 => |rng, cluster, change| {
            let change = with_choices(rng, cluster, change);
            with_policies(rng, cluster, change)
        },
        _ => with_choices,
    };
    match play(&mut generator, SeededRng::new(!seed), commands).and_then(|()| finish(&mut generator.sim)) {
        Ok(()) => Ok(generator.sim),
        Err(broken) => Err(format!("{broken}\n\n{}", story(&generator.sim))),
    }
}

fn play(generator: &mut Generator, mut rng: SeededRng, commands: usize) -> Result<(), String> {
    generator.sim.step(Command::RaiseRules(RULES))?;
    let nodes: Vec<NodeName> = generator.sim.runners.keys().cloned().collect();
    while generator.sim.log.len() < commands {
        generator.sim.run_guards();
        generator.act()?;
        let (sim, node) = (&mut generator.sim, rng.pick(&nodes).expect("there are nodes"));
        sim.run_guards();
        match rng.below(60) {
            0..3 => sim.advance_to(sim.now + ms(300))?,
            3..5 => sim.lose(node, EndProof::Lease)?,
            5 => nodes.iter().try_for_each(|node| sim.lose(node, EndProof::Lease))?,
            // The node is back before the leader has given up its session.
            6..8 => sim
                .runners
                .get_mut(node)
                .into_iter()
                .for_each(|runner| runner.fall_silent(&mut sim.copies)),
            8..24 if sim.runners[node].session.is_none() => sim.join(node, Vec::new())?,
            25 => sim.lose_together(&nodes[rng.below(2)..])?,
            26..28 if let Some(session) = sim.runners[node].session => {
                sim.step(Command::NoteLate(vec![(node.clone(), session, rng.once_in(2))]))?;
            }
            28 => _ = sim.step(Command::AdviseLease(ms(if rng.once_in(2) { 0 } else { 10_000 })))?,
            24 if restore(&sim.cluster)? != sim.cluster => return Err("a snapshot changes the state".into()),
            _ => {}
        }
    }
    Ok(())
}

fn with_choices(rng: &mut SeededRng, _: &Cluster, mut change: Change) -> Change {
    if let Change::Apply(spec) = &mut change {
        // Most new specs keep the choices, so that other keys change below running children.
        let mut choices = SeededRng::new(u64::from(rng.once_in(6)));
        choose(&mut choices, &mut spec.root);
    }
    change
}

fn choose(rng: &mut SeededRng, supervisor: &mut SupervisorSpec) {
    if supervisor.colocate || supervisor.strategy.is_group() {
        return;
    }
    for child in &mut supervisor.children {
        match &mut child.work {
            Work::Supervisor(below) => choose(rng, below),
            Work::Process(process) | Work::Pool(Pool { process, .. }) => {
                let choice = &mut Arc::make_mut(process).on_disconnect;
                *choice = match rng.below(5) {
                    0 | 1 => OnDisconnect::Continue,
                    2 | 3 => OnDisconnect::StopAfter(ms(1_000)),
                    _ => *choice,
                };
            }
        }
    }
}
