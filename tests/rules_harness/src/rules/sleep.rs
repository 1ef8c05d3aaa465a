//! Gives the workers of the other random command sequences the keys `sleep` and `mailbox.rate`, and sends them messages.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::NodeName;
use pando_protocol::mail::{NewMessage, Settlement, WorkerResult};
use pando_protocol::message::Change;
use pando_protocol::session::Observation;
use pando_protocol::spec::{Pool, Restart, SleepSpec, Strategy, SupervisorSpec, Work};
use pando_supervision::Command;

use super::finishing;
use super::rng::SeededRng;
use super::sim::Sim;

/// A generator adds the keys if its seed has this bit.
pub(super) const SEED_BIT: u64 = 1 << 60;

/// Runs one sequence.
pub fn run(seed: u64, commands: usize) -> Result<Sim, String> {
    let bases = [super::planned::run, super::policies::run, super::recovery::run];
    bases[seed as usize % bases.len()](seed | SEED_BIT | finishing::SEED_BIT, commands)
}

/// Few random workers could have the key `sleep`. So this first makes those directly below the root fit for it.
pub(super) fn draw_keys(rng: &mut SeededRng, root: &mut SupervisorSpec) {
    (root.strategy, root.colocate) = (Strategy::OneForOne, false);
    for child in root.children.iter_mut().filter(|child| !child.significant) {
        if let Work::Process(process) | Work::Pool(Pool { process, .. }) = &child.work
            && process.mailbox.is_some()
        {
            child.restart = Restart::Permanent;
        }
    }
    draw_keys_below(rng, root);
}

/// Adds the keys to most of the workers that may have them.
fn draw_keys_below(rng: &mut SeededRng, supervisor: &mut SupervisorSpec) {
    if supervisor.colocate || supervisor.strategy.is_group() {
        return;
    }
    for child in &mut supervisor.children {
        let is_permanent = child.restart == Restart::Permanent;
        let process = match &mut child.work {
            Work::Supervisor(below) => {
                draw_keys_below(rng, below);
                continue;
            }
            Work::Process(process) | Work::Pool(Pool { process, .. }) => Arc::make_mut(process),
        };
        let Some(mailbox) = &mut process.mailbox else { continue };
        let sleep = SleepSpec {
            after: Duration::from_millis([100, 100, 1_000][rng.below(3)]),
            keep: u32::from(rng.once_in(4)),
        };
        mailbox.sleep = (is_permanent && !rng.once_in(8)).then_some(sleep);
        mailbox.rate = rng.once_in(4).then(|| "5/s".parse().expect("a rate"));
    }
}

/// Lets the workers of a node succeed with all messages that they hold.
pub(super) fn handle_all(sim: &mut Sim, node: &NodeName) {
    let Some(runner) = sim.runners.get_mut(node) else {
        return;
    };
    let session = runner.session.and_then(|id| sim.cluster.session(node, id));
    let held = session.into_iter().flat_map(|session| &session.deliveries);
    let results = Vec::from_iter(held.map(|(hand, delivery)| Settlement {
        hand: *hand,
        word: if delivery.is_node_check {
            WorkerResult::Untouched
        } else {
            WorkerResult::Done { reply: None }
        },
    }));
    if !results.is_empty() {
        runner.say(Observation::Settled(results));
    }
}

/// Sends a few messages to a mailbox, or lets a worker report the result of one.
pub(super) fn pass_mail(rng: &mut SeededRng, sim: &mut Sim) -> Result<(), String> {
    sim.handles_mail = true;
    let mut held = Vec::new();
    for (node, runner) in &sim.runners {
        let session = runner.session.and_then(|id| sim.cluster.session(node, id));
        let deliveries = session.into_iter().flat_map(|session| &session.deliveries);
        held.extend(deliveries.map(|(hand, delivery)| (node.clone(), *hand, delivery.is_node_check)));
    }
    if let Some((node, hand, is_node_check)) = rng.pick(&held).cloned().filter(|_| !rng.once_in(6)) {
        let word = match rng.below(6) {
            _ if is_node_check => WorkerResult::Untouched,
            0 => WorkerResult::Failed { error: "no".into() },
            _ => WorkerResult::Done { reply: None },
        };
        let runner = sim.runners.get_mut(&node).expect("it is known");
        runner.say(Observation::Settled(vec![Settlement { hand, word }]));
        while sim.deliver_one(&node)? {}
        return Ok(());
    }
    let mailboxes = Vec::from_iter(sim.cluster.mail.keys().cloned());
    let Some(to) = rng.pick(&mailboxes).cloned().filter(|_| rng.once_in(3)) else {
        // A worker must get ready before it can sleep, which the other commands rarely let it.
        return sim.advance_to(sim.now + Duration::from_millis(300));
    };
    let send = Change::Send {
        to,
        messages: vec![NewMessage::of("work"); [1, 1, 2, 20][rng.below(4)]],
        asks: None,
    };
    let write = sim.write(4, send);
    sim.step(Command::Write(write)).map(drop)
}
