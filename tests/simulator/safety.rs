//! Checks the safety properties, which must hold at every moment, whatever the faults are.

use std::collections::BTreeMap;

use pando_node_consensus::types::LogId;
use pando_protocol::handover::HANDOVER_LEASE;
use pando_rules_harness::invariants;
use pando_supervision::Cluster;

use crate::chances;
use crate::charges::Charges;
use crate::ground_truth::GroundTruth;
use crate::guard::Guard;
use crate::machine::Machine;
use crate::mail::MailHistory;
use crate::surroundings::{shared, violate};

/// Remembers every state that a voter has published.
#[derive(Default)]
pub struct Safety {
    states: BTreeMap<u64, (LogId, Cluster)>,
    /// The entry that each machine had applied at the last check.
    applied: BTreeMap<usize, LogId>,
    pub charges: Charges,
    mail: MailHistory,
    /// Whether a disaster has broken the history, so that states are no longer compared.
    has_broken_history: bool,
}

impl Safety {
    /// The newest state of any voter, with its index.
    pub fn newest(&self) -> Option<(u64, &Cluster)> {
        self.states
            .last_key_value()
            .map(|(index, (_, cluster))| (*index, cluster))
    }

    /// Forgets all states, and from now on checks only what holds for the running children.
    pub fn forget_history(&mut self) {
        *self = Self {
            has_broken_history: true,
            ..Self::default()
        };
    }

    pub fn check(&mut self, machines: &[Machine], truth: &mut GroundTruth) {
        // Only a start or the end of a sleep can add a copy.
        if !truth.started.is_empty() || machines.iter().any(Machine::has_ever_slept) {
            no_child_runs_twice(machines);
        }
        crate::keys::no_key_runs_twice(machines);
        for (index, machine) in machines.iter().enumerate() {
            let Some(published) = machine.control().map(|control| control.published.borrow()) else {
                continue;
            };
            let Some(applied) = published.applied else { continue };
            if self.applied.insert(index, applied) == Some(applied) {
                continue;
            }
            if published.panics > 0 {
                violate("nothing panics", format!("the rules panicked on n{}", index + 1));
            }
            if self.has_broken_history {
                self.states.insert(applied.index, (applied, published.cluster.clone()));
            } else {
                self.compare(index, applied, &published.cluster, truth);
            }
        }
        if let Some((_, newest)) = self.states.values().next_back().filter(|_| !self.has_broken_history) {
            machines
                .iter()
                .for_each(|machine| the_log_covers_the_lease(machine, newest));
            truth
                .new_crashes
                .drain(..)
                .for_each(|crash| self.charges.check(crash, newest));
        }
    }

    fn compare(&mut self, machine: usize, applied: LogId, cluster: &Cluster, truth: &GroundTruth) {
        let before = self.states.range(..applied.index).next_back().map(|(_, (id, _))| *id);
        let after = self.states.range(applied.index + 1..).next().map(|(_, (id, _))| *id);
        let is_in_order = before < Some(applied) && after.is_none_or(|after| applied < after);
        let known = self.states.get(&applied.index);
        if !is_in_order || known.is_some_and(|(id, known)| *id != applied || known != cluster) {
            violate(
                "voters agree",
                format!("n{} has another history at entry {applied}", machine + 1),
            );
        }
        if known.is_none() {
            if let Err(broken) = invariants::check(cluster) {
                violate(
                    "the state is consistent",
                    format!("at entry {applied}: {}", broken.join("; ")),
                );
            }
            if let Some((_, (_, earlier))) = self.states.range(..applied.index).next_back() {
                crate::planned::takes_turns(earlier, cluster);
            }
            self.mail.check(cluster, truth);
            self.charges.note(cluster);
            self.states.insert(applied.index, (applied, cluster.clone()));
        }
    }
}

/// A child on a suspended machine does not run. It must be killed before it does again, which takes a moment.
fn no_child_runs_twice(machines: &[Machine]) {
    let mut running = BTreeMap::new();
    for (index, machine) in machines
        .iter()
        .enumerate()
        .filter(|(_, machine)| !machine.has_just_slept())
    {
        for child in machine.children() {
            if let Some(other) = running.insert(&child.path, index).filter(|_| !child.continues()) {
                violate(
                    "no child runs twice",
                    format!("{} runs on n{} and n{}", child.path, other + 1, index + 1),
                );
            }
        }
    }
}

/// Checks that a guard counts on no more than the stored lease, and tells the other checks how long leases have got.
fn the_log_covers_the_lease(machine: &Machine, cluster: &Cluster) {
    let Some((id, left)) = machine.guard.as_ref().and_then(Guard::lease_left) else {
        return;
    };
    let Some(session) = cluster.session(machine.name(), id) else {
        return;
    };
    let configured = machine.configured_lease_ms();
    let lease = configured.max(session.lease.as_millis() as u64);
    if lease > configured {
        chances::note("the log covers each lease");
    }
    if left.as_millis() as u64 > lease {
        violate(
            "the log covers each lease",
            format!("{} counts on {left:?} of a lease of {lease} ms", machine.name()),
        );
    }
    let mut shared = shared();
    // The lease of a handover lengthens no limit. The other checks allow for it only while the cluster waits for it.
    if session.lease != HANDOVER_LEASE {
        shared.extra_lease_ms = shared.extra_lease_ms.max(lease - configured);
    }
    shared.growth = shared
        .growth
        .max(cluster.head.grown_lease.as_millis() as u64 / configured);
}
