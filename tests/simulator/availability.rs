//! Checks that a child is interrupted only if the faults required it, and that a majority makes progress.
//!
//! A machine is *served* while it runs and reaches a voter that reaches the leader or could elect one, except during an
//! election or the search for a detour after a fault. Each of these has a limit. Slow disks, thin links and lost packets do not change that.

use std::collections::VecDeque;

use pando_node_consensus::control::{Control, members_of};

use crate::chances;
use crate::ground_truth::GroundTruth;
use crate::machine::Machine;
use crate::surroundings::{scaled, shared, violate, with_lease};

/// The faults of this many milliseconds count for an interruption.
const WINDOW_MS: u64 = 5_000;
/// A machine must keep its children if it was not served for less than this within the window.
const BEARABLE_MS: u64 = 1_000;
/// An election may take this long, and [`ELECTION_SYNCS`] fsyncs of the slowest voter.
const ELECTION_MS: u64 = 800;
const ELECTION_SYNCS: u64 = 4;
/// A machine may need this long to find a way to the leader through another voter.
const DETOUR_MS: u64 = 800;
/// A majority with working disks must commit something within this time, while clients send.
const PROGRESS_MS: u64 = 7_000;

#[derive(Default)]
pub struct Availability {
    /// The machine that leads, or that led last.
    pub leader: usize,
    pub term: u64,
    /// How many votes there are, as the last leader saw it.
    pub votes: usize,
    is_leader_hit: bool,
    /// Whether a fault has begun or ended since the last check.
    has_changed: bool,
    election_until: u64,
    /// The milliseconds of the window in which each machine was not served.
    unserved: Vec<VecDeque<u64>>,
    /// When each machine last had a direct link to the leader.
    direct_at: Vec<u64>,
    /// The newest applied index, and since when a newer one is owed.
    progress: (u64, u64),
    /// Since when nothing has excused the majority.
    owes_progress_since: u64,
}

impl Availability {
    pub fn new(machines: usize) -> Self {
        Self {
            unserved: vec![VecDeque::new(); machines],
            direct_at: vec![0; machines],
            ..Self::default()
        }
    }

    /// Lets a machine's children be interrupted from now on for the length of the window.
    pub fn excuse(&mut self, machine: usize, now: u64) {
        self.unserved[machine] = VecDeque::from(vec![now; bearable()]);
    }

    /// Whether a machine was served in the millisecond `now`, which was checked last.
    pub fn is_served(&self, machine: usize, now: u64) -> bool {
        self.unserved[machine].back() != Some(&now)
    }

    /// Whether the faults of the window may have cost a machine its lease.
    pub fn may_have_lost_lease(&self, machine: usize) -> bool {
        self.unserved[machine].len() >= bearable()
    }

    /// Lets the start of the cluster excuse nothing.
    pub fn forget_the_past(&mut self) {
        self.unserved.iter_mut().for_each(VecDeque::clear);
        self.election_until = 0;
    }

    /// Notes that a fault has begun or ended. An election that is under way may then have to begin again.
    pub fn note_change(&mut self) {
        self.has_changed = true;
    }

    /// Allows the time of an election. It ends early if a new leader takes office.
    pub fn expect_election(&mut self, machines: &[Machine]) {
        let shared = shared();
        let disks = shared
            .disks
            .iter()
            .zip(machines)
            .filter(|(_, machine)| machine.votes() && machine.is_active());
        let slowest = disks.map(|(disk, _)| disk.sync_ms).max().unwrap_or(0);
        self.election_until = self
            .election_until
            .max(shared.now + ELECTION_MS * shared.scale + ELECTION_SYNCS * slowest);
    }

    pub fn check(&mut self, machines: &[Machine], applied: u64, is_sending: bool, truth: &mut GroundTruth) {
        self.follow_leader(machines);
        let (now, can_write, is_leader_well, leads, served) = {
            let shared = shared();
            for (index, at) in self.direct_at.iter_mut().enumerate() {
                *at = if shared.network.connects(index, self.leader) {
                    shared.now
                } else {
                    *at
                };
            }
            let (voters, votes) = (
                Vec::from_iter((0..machines.len()).filter(|index| machines[*index].has_committed_vote())),
                &self.votes,
            );
            let reaches = |one: usize, other: usize| machines[other].is_active() && shared.network.connects(one, other);
            let has_majority = |voter: usize, counts: &dyn Fn(usize) -> bool| {
                let reached = voters
                    .iter()
                    .filter(|other| reaches(voter, **other) && counts(**other))
                    .count();
                machines[voter].is_active() && counts(voter) && reached * 2 > *votes
            };
            let can_win = |voter: usize| has_majority(voter, &|other| shared.disks[other].takes_writes());
            let can_write = voters.iter().copied().any(can_win);
            let leads = machines[self.leader]
                .control()
                .is_some_and(|control| control.leadership.borrow().leads);
            // Without a majority that can write, only a leader that is already elected renews leases.
            let may_elect = shared.now < self.election_until;
            // A voter whose disk froze before the election cannot store its vote, so it does not follow that leader.
            let follows = |voter: usize| {
                let knows = |control: &Control| {
                    control
                        .leadership
                        .borrow()
                        .leader
                        .as_ref()
                        .is_some_and(|one| one.name == *machines[self.leader].name())
                };
                shared.disks[voter].takes_writes() || machines[voter].control().is_some_and(knows)
            };
            let is_leader_well = has_majority(self.leader, &follows) && (can_write || leads && !may_elect);
            let is_served = |index: usize| {
                let helps = |voter: usize| {
                    if is_leader_well {
                        reaches(voter, self.leader)
                    } else {
                        can_win(voter)
                    }
                };
                let has_way = |voter: &usize| reaches(index, *voter) && helps(*voter);
                let seeks_detour = is_leader_well
                    && (1..DETOUR_MS * shared.scale * shared.growth).contains(&(shared.now - self.direct_at[index]));
                let runs = machines[index].is_active() && !machines[index].condition.is_guard_paused;
                runs && !may_elect && !seeks_detour && voters.iter().any(has_way)
            };
            (
                shared.now,
                can_write,
                is_leader_well,
                leads,
                Vec::from_iter((0..machines.len()).map(is_served)),
            )
        };
        let was_hit = !is_leader_well && (!can_write || !self.is_leader_hit);
        self.is_leader_hit = !is_leader_well;
        let is_disturbed = std::mem::take(&mut self.has_changed) && !(is_leader_well && leads);
        if was_hit || is_disturbed {
            self.expect_election(machines);
        }
        for (unserved, _) in self.unserved.iter_mut().zip(served).filter(|(_, is_served)| !is_served) {
            unserved.push_back(now);
        }
        let window = with_lease(WINDOW_MS);
        for unserved in &mut self.unserved {
            while unserved.pop_front_if(|at| *at + window < now).is_some() {}
        }
        for (machine, path) in truth.interrupted.drain(..) {
            let unserved = self.unserved[machine].len();
            if unserved < bearable() && machines[machine].is_active() {
                let details = format!(
                    "{path} was ended on n{}, which was not served for {unserved} ms",
                    machine + 1
                );
                violate("only faults interrupt a child", details);
            }
        }
        let limit = scaled(PROGRESS_MS);
        if !can_write || !is_sending || was_hit {
            self.owes_progress_since = now;
        }
        if machines.iter().any(|machine| machine.condition.has_fault) {
            if self.owes_progress_since + limit < now {
                chances::note("a majority makes progress");
            }
            if (0..machines.len())
                .any(|index| !self.may_have_lost_lease(index) && machines[index].children().next().is_some())
            {
                chances::note("only faults interrupt a child");
            }
        }
        if applied > self.progress.0 || self.owes_progress_since == now {
            self.progress = (applied, now);
        } else if now > self.progress.1 + limit {
            violate(
                "a majority makes progress",
                format!("nothing was committed for {limit} ms"),
            );
        }
    }

    fn follow_leader(&mut self, machines: &[Machine]) {
        for (index, control) in machines
            .iter()
            .enumerate()
            .filter_map(|(index, one)| Some((index, one.control()?)))
        {
            let (leads, term) = {
                let leadership = control.leadership.borrow();
                (leadership.leads, leadership.term)
            };
            if leads && term >= self.term {
                if term > self.term {
                    (self.election_until, self.is_leader_hit) = (0, false);
                }
                (self.leader, self.term) = (index, term);
                let members = members_of(&control.published.borrow().membership);
                self.votes = members
                    .iter()
                    .flat_map(|all| &all.members)
                    .filter(|member| member.votes)
                    .count();
            }
        }
    }
}

fn bearable() -> usize {
    scaled(BEARABLE_MS) as usize
}
