//! Draws the special faults of a simulation: a few long ones, and those that an event triggers.

use super::FaultKind::*;
use super::{Fault, SMALL_LOG_BYTES, Setup, Target};
use crate::parts::Part;
use crate::random::Random;
use crate::triggers::Trigger;

/// This share of the varied seeds has only long faults. That is a third of all seeds.
const LONG_PERCENT: u64 = 42;

/// The last fault of a schedule outlasts an election and the limit for a start, also with a grown lease.
const LAST_MS: u64 = 13_000;

/// One or two faults that begin early and last until `end`, if this seed has such. The limits for starts and requests
/// then have the time to run out.
pub fn draw_long(seed: u64, setup: &Setup, end: u64) -> Option<Vec<Fault>> {
    let mut random = Random::new(seed, 30);
    if !random.percent(LONG_PERCENT) {
        return None;
    }
    let machines = setup.machines.len() as u64;
    let mut faults = Vec::new();
    for _ in 0..random.pick(&[1, 2]) {
        let kind = random.pick(&[
            Kill, Power, Shutdown, Pause, PauseGuard, Suspend, Isolate, Cut, OneWay, Loss, Thin, SlowDisk, Freeze,
            Freeze, FullDisk, Flap, Starve, Starve, Isolate,
        ]);
        let machine = Target::Machine(random.within(0..machines) as usize);
        let at = random.within(0..end / 3);
        let fault = Fault {
            at,
            after: None,
            lasts: end - at,
            kind,
            target: random.pick(&[Target::Leader, machine]),
            value: kind.draw_value(&mut random, machines),
        };
        faults.push(fault);
        if matches!(kind, Thin | Starve) && random.percent(50) {
            faults.push(Fault {
                at: at + random.within(0..end / 6),
                lasts: 1,
                kind: Large,
                value: 1_000,
                ..fault
            });
        }
    }
    Some(faults)
}

/// Faults that begin at an event. Many events follow only from another fault, so each waits from one of `others` on.
pub fn draw_triggered(seed: u64, setup: &Setup, end: u64, others: &[Fault]) -> Vec<Fault> {
    let mut random = Random::new(seed, 31);
    let triggers = likely_triggers(setup, others);
    let mut faults = Vec::new();
    for _ in 0..random.pick(&[0, 1, 2, 3]) {
        let (trigger, cause) = random.pick(&triggers);
        let kind = match trigger {
            Trigger::LogFile | Trigger::Snapshot | Trigger::Term => random.pick(&[Power, Power, Power, Kill, FullDisk]),
            Trigger::Lease => random.pick(&[Isolate, Isolate, Pause, Power]),
            _ => random.pick(&[
                Kill, KillGuard, Power, Shutdown, Pause, PauseGuard, Isolate, Freeze, Handover,
            ]),
        };
        let target = match random.within(0..10) {
            0..=1 if kind == Power => Target::All,
            2 => Target::Leader,
            _ => Target::There,
        };
        let at = cause.unwrap_or(random.pick(others).at).min(end * 3 / 4);
        let longest_delay = random.pick(&[1, 4, 12, 40]);
        let lasts = random.pick(&[1, 200, 2_500, 5_000]) * setup.scale();
        faults.push(Fault {
            at,
            after: Some((trigger, random.within(0..longest_delay))),
            lasts: lasts.min(end - at),
            kind,
            target,
            value: if kind == Handover {
                random.pick(&[1, 30, 300])
            } else {
                0
            },
        });
    }
    faults
}

/// One long fault after all others, on a node with a worker. It checks the limits in a cluster that has been through much.
pub fn draw_last(seed: u64, setup: &Setup, end: u64) -> Option<Fault> {
    (end >= LAST_MS && !setup.has(Part::Wan)).then(|| Fault {
        at: end,
        after: Some((Trigger::Delivery, 0)),
        lasts: LAST_MS,
        kind: Random::new(seed, 32).pick(&[Kill, Power, Pause, Suspend, Isolate]),
        target: Target::There,
        value: 0,
    })
}

/// The events that this run may have, each with the time of its cause if that is known. Rare ones are listed twice.
fn likely_triggers(setup: &Setup, others: &[Fault]) -> Vec<(Trigger, Option<u64>)> {
    use Trigger::*;
    let mut triggers = vec![Start, Start, Stop, Exit, Delivery, Result, Session, Term, Elected];
    if setup.log_bytes == SMALL_LOG_BYTES {
        triggers.extend([LogFile, LogFile, Snapshot, Snapshot]);
    }
    if setup.has(Part::Growth) {
        triggers.extend([Lease; 2]);
    }
    let mut triggers = Vec::from_iter(triggers.into_iter().map(|trigger| (trigger, None)));
    for other in others {
        match other.kind {
            Handover => triggers.extend([(Lease, Some(other.at)); 2]),
            Wipe | Promote | Damage => triggers.extend([(Members, Some(other.at)); 2]),
            _ => {}
        }
    }
    triggers
}
