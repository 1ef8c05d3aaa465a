//! Checks that a healthy node answers quickly, whatever is wrong with a minority of the other nodes.
//!
//! A node is *healthy* if it has a session and is served, and its link loses no packets and is not full. Its own disk does
//! not matter. The leader must have a [majority](crate::majority). Each excuse ends [`SETTLE_MS`] after its reason.

use pando_supervision::Cluster;

use crate::availability::Availability;
use crate::chances;
use crate::clients::Clients;
use crate::ground_truth::GroundTruth;
use crate::machine::Machine;
use crate::majority::{Majority, SETTLE_MS};
use crate::surroundings::{now, shared, violate, with_lease};

pub const PROMISE: &str = "a healthy node answers";
/// A client sends a message through the next node this often.
const SEND_EVERY_MS: u64 = 300;
/// A healthy node must answer within this time.
const ANSWER_MS: u64 = 500;
/// It also gets this many delays of a commit. The request waits for the entry before, and each may wait for another sync.
const DELAYS: u64 = 4;

#[derive(Default)]
pub struct Requests {
    /// Since when each machine has been healthy.
    healthy_since: Vec<u64>,
    sent: usize,
    waiting: Vec<Request>,
}

struct Request {
    message: String,
    machine: usize,
    began: u64,
    limit: u64,
}

impl Requests {
    pub fn new(machines: usize) -> Self {
        Self {
            healthy_since: vec![0; machines],
            ..Self::default()
        }
    }

    /// Notes that a fault of a machine has begun, ended or flapped. That excuses the requests that may pass through it.
    pub fn note_change(&mut self, changed: usize, machines: &[Machine], leader: usize) {
        for (index, since) in self.healthy_since.iter_mut().enumerate() {
            let has_detour = !shared().network.connects(index, leader);
            if changed == index || changed == leader || (has_detour && machines[changed].may_vote()) {
                *since = now();
            }
        }
    }

    /// Sends the next request, if it is due.
    pub fn send(&mut self, clients: &mut Clients, truth: &mut GroundTruth) {
        if now().is_multiple_of(SEND_EVERY_MS) {
            self.sent += 1;
            let machine = self.sent % self.healthy_since.len();
            self.waiting.push(Request {
                message: clients.send_through(machine, truth),
                machine,
                began: now(),
                limit: ANSWER_MS,
            });
        }
    }

    pub fn check(
        &mut self,
        machines: &[Machine],
        availability: &Availability,
        majority: &Majority,
        cluster: &Cluster,
        truth: &GroundTruth,
    ) {
        let now = now();
        for (index, since) in self.healthy_since.iter_mut().enumerate() {
            // A wiped node waits until its old session has ended. Meanwhile no beat tells it who leads.
            let is_up = machines[index].is_up_in(cluster) && availability.is_served(index, now);
            if !is_up || !has_good_way(index, machines, availability.leader, majority) {
                *since = now;
            }
        }
        let Some(working) = majority.working else {
            return self.waiting.clear();
        };
        let settle = with_lease(SETTLE_MS);
        self.waiting
            .retain(|request| self.healthy_since[request.machine].max(working.since) + settle <= request.began);
        for request in &mut self.waiting {
            request.limit = request.limit.max(ANSWER_MS + DELAYS * working.delay_ms);
        }
        for Request {
            message,
            machine,
            limit,
            ..
        } in self.waiting.extract_if(.., |one| one.began + one.limit < now)
        {
            if machines.iter().any(|machine| machine.condition.has_fault) {
                chances::note(PROMISE);
            }
            if !truth.acknowledged.contains(&message) {
                violate(
                    PROMISE,
                    format!("n{} has not taken {message} in {limit} ms", machine + 1),
                );
            }
        }
    }
}

/// Whether the link of this machine is good, and that of each voter through which its detour may lead.
fn has_good_way(machine: usize, machines: &[Machine], leader: usize, majority: &Majority) -> bool {
    let shared = shared();
    let is_good =
        |index: usize| shared.network.ports[index].loss_percent == 0 && !majority.is_link_full(index, &shared);
    let mut relays = (0..machines.len()).filter(|index| *index != leader && machines[*index].votes());
    is_good(machine) && (shared.network.connects(machine, leader) || relays.all(is_good))
}
