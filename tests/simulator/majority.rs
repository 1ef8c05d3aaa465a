//! Tracks how long the leader has had a working majority, and how much its faults may delay a commit.
//!
//! Every start and every request needs that majority, so only its loss excuses all nodes. A slow disk, a weak link or mild
//! starvation does not end it, but lengthens the limits. A leader that starves more must [transfer leadership](crate::starved_leader).

use crate::availability::Availability;
use crate::machine::Machine;
use crate::schedule::SLOWEST_HEALTHY_SYNC_MS;
use crate::starved_leader::STARVED_MS;
use crate::surroundings::{Shared, now, shared, with_lease};

/// A node needs this long to make its connections and to catch up after a change.
pub const SETTLE_MS: u64 = 3_000;
/// Each percent of lost packets may delay a commit by this much.
const LOSS_MS: u64 = 30;
/// A commit needs up to this many time slices of a starved voter.
const TIME_SLICES: u64 = 6;
/// A large message may fill a thin or lossy link for this long.
const LARGE_MS: u64 = 10_000;

pub struct Majority {
    term: u64,
    /// How each machine works as a voter, if it does.
    voters: Vec<Option<Working>>,
    /// Until when a large message may be under way.
    large_until: u64,
    /// How the leader and its best majority work, if there is one.
    pub working: Option<Working>,
}

#[derive(Debug, Clone, Copy)]
pub struct Working {
    pub since: u64,
    /// How much longer a commit may take than without a fault.
    pub delay_ms: u64,
}

impl Majority {
    pub fn new(machines: usize) -> Self {
        Self {
            term: 0,
            voters: vec![None; machines],
            large_until: 0,
            working: None,
        }
    }

    pub fn note_large_message(&mut self) {
        self.large_until = now() + LARGE_MS;
    }

    /// Whether a large message may fill the link of this machine.
    pub fn is_link_full(&self, machine: usize, shared: &Shared) -> bool {
        let port = shared.network.ports[machine];
        (port.loss_percent > 0 || port.megabits.is_some()) && shared.now < self.large_until
    }

    pub fn follow(&mut self, machines: &[Machine], availability: &Availability) {
        let leader = availability.leader;
        let settle = with_lease(SETTLE_MS);
        let shared = shared();
        let leads = machines[leader]
            .control()
            .is_some_and(|control| control.leadership.borrow().leads);
        if std::mem::replace(&mut self.term, availability.term) != availability.term {
            self.voters.fill(None);
        }
        for (index, machine) in machines.iter().enumerate() {
            let disk = shared.disks[index];
            let starved_ms = machine.condition.starved_ms;
            // A large message needs hundreds of time slices.
            let keeps_up = starved_ms == 0 || (starved_ms < STARVED_MS && shared.now >= self.large_until);
            let works = leads
                && machine.has_committed_vote()
                && machine.gets_processor_time()
                && keeps_up
                && disk.takes_writes()
                && shared.network.connects(index, leader)
                && !self.is_link_full(index, &shared);
            let delay_ms = disk.sync_ms.saturating_sub(SLOWEST_HEALTHY_SYNC_MS)
                + shared.network.ports[index].loss_percent * LOSS_MS
                + starved_ms * TIME_SLICES;
            let since = match self.voters[index] {
                Some(before) if before.delay_ms == delay_ms => before.since,
                _ => shared.now,
            };
            self.voters[index] = works.then_some(Working { since, delay_ms });
        }
        let followers = (0..machines.len()).filter(|index| *index != leader);
        let mut followers = Vec::from_iter(followers.filter_map(|index| self.voters[index]));
        followers.sort_by_key(|voter| ((voter.since + settle).max(shared.now), voter.delay_ms, voter.since));
        let needed = followers.get(..availability.votes / 2);
        self.working = self.voters[leader].zip(needed).map(|(leader, needed)| Working {
            since: needed.iter().map(|voter| voter.since).fold(leader.since, u64::max),
            delay_ms: needed
                .iter()
                .map(|voter| voter.delay_ms)
                .fold(leader.delay_ms, u64::max),
        });
    }
}
