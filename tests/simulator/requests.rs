//! Checks that a healthy node answers quickly, whatever is wrong with a minority of the other nodes.
//!
//! A node is *healthy* if it has a session and is served, and its link neither loses packets nor is thin. Its own disk
//! does not matter. The leader and a majority of the voters must have such links, and working disks too.

use pando_supervision::Cluster;

use crate::availability::Availability;
use crate::books::Books;
use crate::clients::Clients;
use crate::guard::Guard;
use crate::machine::Machine;
use crate::schedule::SLOWEST_HEALTHY_SYNC_MS;
use crate::surroundings::{now, shared, violate, with_lease};

/// A client sends a message through the next node this often.
const SEND_EVERY_MS: u64 = 300;
/// A healthy node must answer within this time.
const ANSWER_MS: u64 = 500;
/// The promise holds once no fault has begun or ended for this long, and the node has been healthy for as long.
const SETTLE_MS: u64 = 3_000;

#[derive(Default)]
pub struct Requests {
    /// Since when each machine has been healthy under the same faults and the same leader.
    healthy_since: Vec<u64>,
    term: u64,
    sent: usize,
    waiting: Vec<Request>,
}

struct Request {
    message: String,
    machine: usize,
    began: u64,
}

impl Requests {
    pub fn new(machines: usize) -> Self {
        Self {
            healthy_since: vec![0; machines],
            ..Self::default()
        }
    }

    /// Notes that a fault has begun or ended.
    pub fn note_change(&mut self) {
        self.healthy_since.fill(now());
    }

    /// Notes that the link of a voter has flapped. That excuses only the nodes whose requests may pass through it.
    pub fn note_flap_of_voter(&mut self, machines: &[Machine], leader: usize) {
        for (index, since) in self.healthy_since.iter_mut().enumerate() {
            let is_direct = machines[index].votes() && shared().network.connects(index, leader);
            if !is_direct {
                *since = now();
            }
        }
    }

    /// Sends the next request, if it is due.
    pub fn send(&mut self, clients: &mut Clients, books: &mut Books) {
        if now().is_multiple_of(SEND_EVERY_MS) {
            self.sent += 1;
            let machine = self.sent % self.healthy_since.len();
            self.waiting.push(Request {
                message: clients.send_through(machine, books),
                machine,
                began: now(),
            });
        }
    }

    pub fn check(&mut self, machines: &[Machine], availability: &Availability, cluster: &Cluster, books: &Books) {
        let now = now();
        if std::mem::replace(&mut self.term, availability.term) != availability.term {
            self.note_change();
        }
        let can_commit = commits_quickly(machines, availability);
        for (index, since) in self.healthy_since.iter_mut().enumerate() {
            // A wiped node waits until its old session has ended. Meanwhile no beat tells it who leads.
            let held = machines[index].guard.as_ref().and_then(Guard::session);
            let is_up = held.is_some()
                && cluster
                    .nodes
                    .get(machines[index].name())
                    .is_some_and(|node| node.current == held);
            if !(can_commit && is_up && availability.is_served(index, now) && has_good_link(index)) {
                *since = now;
            }
        }
        self.waiting.retain(|request| {
            let is_promised = self.healthy_since[request.machine] + with_lease(SETTLE_MS) <= request.began;
            is_promised && !books.acknowledged.contains(&request.message)
        });
        if let Some(Request { message, machine, .. }) = self.waiting.iter().find(|one| one.began + ANSWER_MS < now) {
            violate(
                "a healthy node answers",
                format!("n{} has not taken {message} in {ANSWER_MS} ms", machine + 1),
            );
        }
    }
}

/// Whether the leader and a majority of the voters have working links and disks.
pub fn commits_quickly(machines: &[Machine], availability: &Availability) -> bool {
    let leader = availability.leader;
    let is_quick = |index: &usize| {
        let disk = shared().disks[*index];
        let is_connected = shared().network.connects(*index, leader);
        let has_good_disk = disk.takes_writes() && disk.sync_ms <= SLOWEST_HEALTHY_SYNC_MS;
        machines[*index].votes()
            && machines[*index].is_active()
            && is_connected
            && has_good_disk
            && has_good_link(*index)
    };
    is_quick(&leader) && (0..machines.len()).filter(is_quick).count() * 2 > availability.votes
}

fn has_good_link(machine: usize) -> bool {
    let port = shared().network.ports[machine];
    port.loss_percent == 0 && port.megabits.is_none()
}
