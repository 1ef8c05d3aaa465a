//! Checks that a leader with too little processor time yields to healthy voters.

use std::collections::BTreeMap;

use crate::availability::Availability;
use crate::chances;
use crate::machine::Machine;
use crate::surroundings::{shared, violate};

const PROMISE: &str = "a starved leader transfers leadership";
/// A leader that runs more often than this still commits quickly enough.
pub const STARVED_MS: u64 = 100;
/// Another voter must lead within this time, while clients send.
const TRANSFER_MS: u64 = 10_000;
/// A machine rests this long after its first transfer, and four times as long after each further one.
const FIRST_REST_MS: u64 = 5_000;

#[derive(Default)]
pub struct StarvedLeader {
    /// The leader that must transfer leadership, and since when.
    owed: Option<(usize, u64)>,
    /// The last rest of each machine that has transferred leadership.
    rests: BTreeMap<usize, Rest>,
}

struct Rest {
    length_ms: u64,
    until: u64,
}

impl StarvedLeader {
    pub fn check(&mut self, machines: &[Machine], availability: &Availability) {
        let leader = availability.leader;
        let now = shared().now;
        if let Some((former, _)) = self.owed.take_if(|(former, _)| *former != leader) {
            chances::note(PROMISE);
            let length_ms = self.rests.get(&former).map_or(FIRST_REST_MS, |rest| rest.length_ms * 4);
            let until = now + length_ms;
            self.rests.insert(former, Rest { length_ms, until });
        }
        if machines[leader].condition.starved_ms < STARVED_MS
            || self.rests.get(&leader).is_some_and(|rest| now < rest.until)
            || !has_better_majority(machines, availability)
        {
            self.owed = None;
            return;
        }
        if self.owed.get_or_insert((leader, now)).1 + TRANSFER_MS < now {
            violate(PROMISE, format!("n{} still leads after {TRANSFER_MS} ms", leader + 1));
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
