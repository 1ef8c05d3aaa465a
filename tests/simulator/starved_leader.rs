//! Checks that a starved leader makes way for voters without a fault.

use std::collections::BTreeSet;

use crate::availability::Availability;
use crate::chances;
use crate::machine::Machine;
use crate::surroundings::{shared, violate};

const PROMISE: &str = "a starved leader hands over";
/// A leader that runs more often than this still commits quickly enough.
const STARVED_MS: u64 = 100;
/// Another voter must lead within this time, while clients send.
const HAND_OVER_MS: u64 = 10_000;

#[derive(Default)]
pub struct StarvedLeader {
    /// The leader that must hand over, and since when.
    owed: Option<(usize, u64)>,
    /// The machines that have handed over. Each rests before it does so again.
    resting: BTreeSet<usize>,
}

impl StarvedLeader {
    pub fn check(&mut self, machines: &[Machine], availability: &Availability) {
        let leader = availability.leader;
        if let Some((former, _)) = self.owed.take_if(|(former, _)| *former != leader) {
            chances::note(PROMISE);
            self.resting.insert(former);
        }
        self.resting.retain(|index| machines[*index].condition.starved_ms > 0);
        if machines[leader].condition.starved_ms < STARVED_MS
            || self.resting.contains(&leader)
            || !has_better_majority(machines, availability)
        {
            self.owed = None;
            return;
        }
        let now = shared().now;
        if self.owed.get_or_insert((leader, now)).1 + HAND_OVER_MS < now {
            violate(PROMISE, format!("n{} still leads after {HAND_OVER_MS} ms", leader + 1));
        }
    }
}

/// Whether a majority has no fault, and reaches all other voters that run.
fn has_better_majority(machines: &[Machine], availability: &Availability) -> bool {
    let shared = shared();
    let voters = || (0..machines.len()).filter(|index| machines[*index].votes());
    let is_well = |index: &usize| {
        machines[*index].is_active()
            && !machines[*index].condition.has_fault
            && voters().all(|other| shared.network.connects(*index, other))
    };
    voters().filter(is_well).count() * 2 > availability.votes
}
