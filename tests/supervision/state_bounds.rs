//! Tests the size limits of the state in one long run. Random sequences are too short to reach them.

use std::time::Duration;

use pando_protocol::cause::ExitHow;
use pando_protocol::message::Change;
use pando_protocol::spec::{Attempts, Intensity};
use pando_rules_harness::mail::machines::{Health, Kind};
use pando_rules_harness::mail::sim::{MailSim, PoolSettings, at};
use pando_rules_harness::rules::rng::SeededRng;
use pando_rules_harness::rules::runner::Runner;
use pando_rules_harness::rules::sim::Sim;
use pando_rules_harness::rules::specs::{path, permanent, tree};
use pando_supervision::state::clients::CLIENTS_KEPT;
use pando_supervision::state::history::HISTORY_KEPT;
use pando_supervision::{Command, report};

/// An id that is sent again after ten minutes, a message that fails dozens of times, and more messages than a mailbox holds or than
/// one entry of the log purges, each step checked like any other.
fn long_life_of_a_mailbox() -> Result<(), String> {
    let mut wanted = PoolSettings {
        count: 1,
        ..PoolSettings::default()
    };
    wanted.mailbox.max_attempts = Attempts::Unlimited;
    wanted.mailbox.retry_delay = Duration::from_millis(1);
    wanted.mailbox.max_bytes = 400_000;
    let health = Health {
        starts: true,
        at_once: 1,
        prefetch: 1,
        ..Health::default()
    };
    let mut sim = MailSim::new(&["n1"], wanted, health)?;
    let mut rng = SeededRng::new(1);
    let mut go_on = |sim: &mut MailSim, rounds: usize| {
        let nodes: Vec<_> = sim.machines.keys().cloned().collect();
        for _ in 0..rounds {
            for node in &nodes {
                sim.poll(node, true)?;
                sim.work(node, &mut rng)?;
                while sim.deliver(node)? {}
            }
            sim.advance(Duration::from_millis(200))?;
        }
        Ok::<(), String>(())
    };
    let named = [(Kind::Good, Some("order-7".to_owned()))];
    sim.send(&named, false)?;
    go_on(&mut sim, 20)?;
    sim.advance(Duration::from_secs(620))?;
    sim.send(&named, false)?;
    sim.send(&[(Kind::Fails, None)], false)?;
    go_on(&mut sim, 150)?;
    sim.change(Change::Pause(at()))?.ok();
    for _ in 0..4 {
        sim.send(&vec![(Kind::Good, None); 1_000], false)?;
    }
    sim.change(Change::PurgeWaiting(at()))?.ok();
    for _ in 0..4 {
        sim.advance(Duration::from_millis(1))?;
    }
    Ok(())
}

/// More endings that differ, events and clients than are kept, each step checked like any other.
fn long_life() -> Result<(), String> {
    let mut sim = Sim::default();
    let runner = Runner::new("n1", 100, &[]);
    let node = runner.name.clone();
    sim.runners.insert(node.clone(), runner);
    sim.join(&node, Vec::new())?;
    let spec = tree("t", |root| root.intensity = Intensity::Unlimited, vec![permanent("a")]);
    write(&mut sim, 0, Change::Apply(spec))?;
    sim.settle()?;
    for code in 0..=u8::try_from(HISTORY_KEPT).expect("it is 100") {
        while !report::settled(&sim.cluster, &path("/t")).is_some_and(|settled| settled.whole) {
            let next = sim.next_time().ok_or("it waits for nothing")?;
            sim.advance_to(next)?;
            sim.settle()?;
        }
        let incarnation = sim.cluster.run(&path("/t/a")).ok_or("it does not run")?.incarnation;
        let now = sim.now;
        let runner = sim.runners.get_mut(&node).ok_or("there is one node")?;
        runner.exit(incarnation, ExitHow::Code(code), None, now, &mut sim.copies);
        sim.settle()?;
    }
    for client in 1..=CLIENTS_KEPT as u128 + 1 {
        let path = path("/t/a");
        write(
            &mut sim,
            client,
            if client % 2 == 1 {
                Change::Stop(path)
            } else {
                Change::Start(path)
            },
        )?;
    }
    Ok(())
}

fn write(sim: &mut Sim, client: u128, change: Change) -> Result<(), String> {
    let write = sim.write(client, change);
    sim.step(Command::Write(write)).map(|_| ())
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn a_long_run_keeps_all_invariants() {
    long_life().unwrap_or_else(|broken| panic!("{broken}"));
    long_life_of_a_mailbox().unwrap_or_else(|broken| panic!("{broken}"));
}
