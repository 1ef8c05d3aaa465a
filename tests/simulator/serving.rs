//! Checks that Pando does not stop the only serving copy of a child with `on_disconnect = "continue"`.
//!
//! A copy may be stopped if a replacement has been ready, if the rules have asked it to stop, or if its node is drained
//! or shuts down. The cluster remembers only one copy of a child. So a copy that it never saw ready may also be stopped
//! if a replacement is cut off too.

use std::collections::BTreeMap;

use pando_protocol::ids::Incarnation;
use pando_supervision::Cluster;
use pando_supervision::cluster::{Stage, StopReason};

use crate::availability::Availability;
use crate::chances;
use crate::children::Child;
use crate::machine::Machine;
use crate::surroundings::{now, violate};

/// What is known of each incarnation of each child.
#[derive(Default)]
pub struct Serving(BTreeMap<(String, Incarnation), Process>);

#[derive(Default)]
struct Process {
    serves: bool,
    has_served: bool,
    /// Whether the cluster has seen it ready.
    was_reported: bool,
    /// Whether its node may have lost a lease while it ran.
    may_be_cut_off: bool,
    /// Whether a drain has asked it to stop. A node that is cut off obeys only when it returns.
    was_moved_by_drain: bool,
}

impl Serving {
    pub fn check(&mut self, machines: &[Machine], availability: &Availability, cluster: &Cluster) {
        let now = now();
        for (index, machine) in machines.iter().enumerate() {
            for child in copies_on(machine) {
                let process = self.0.entry((child.path.clone(), child.incarnation)).or_default();
                let served = std::mem::replace(&mut process.serves, child.serves(now));
                process.has_served |= process.serves;
                process.was_reported = process.was_reported || is_reported(child, cluster);
                process.may_be_cut_off |= availability.may_have_lost_lease(index);
                let stop = stop_of(child, cluster);
                process.was_moved_by_drain |= stop == Some(StopReason::Drain);
                if process.serves && process.may_be_cut_off {
                    chances::note("the copy that serves stays");
                }
                let is_stopped = served && !process.serves && machine.is_active();
                let is_planned = stop.is_some() || process.was_moved_by_drain || is_drained(machine, cluster);
                if is_stopped && !is_planned && !self.is_replaced(child, machines) {
                    let details = format!(
                        "{} is stopped on n{} before a replacement is ready",
                        child.path,
                        index + 1
                    );
                    violate("the copy that serves stays", details);
                }
            }
        }
    }

    fn is_replaced(&self, child: &Child, machines: &[Machine]) -> bool {
        let mut known = self.0.iter().filter(|((path, _), _)| *path == child.path);
        let mut running = machines.iter().flat_map(copies_on);
        let was_reported = self.0[&(child.path.clone(), child.incarnation)].was_reported;
        let supersedes = |newer: &Process| newer.has_served || (newer.may_be_cut_off && !was_reported);
        known.any(|((_, incarnation), process)| *incarnation > child.incarnation && supersedes(process))
            || running.any(|other| other.path == child.path && other.serves(now()))
    }
}

fn copies_on(machine: &Machine) -> impl Iterator<Item = &Child> {
    machine.children().filter(|child| child.continues())
}

fn is_reported(child: &Child, cluster: &Cluster) -> bool {
    let run = cluster.run(&child.path.parse().expect("a path"));
    run.is_some_and(|run| run.incarnation == child.incarnation && matches!(run.stage, Stage::Ready { .. }))
}

fn stop_of(child: &Child, cluster: &Cluster) -> Option<StopReason> {
    let run = cluster.run(&child.path.parse().expect("a path"))?;
    run.stopping.filter(|_| run.incarnation == child.incarnation)
}

fn is_drained(machine: &Machine, cluster: &Cluster) -> bool {
    cluster.nodes.get(machine.name()).is_some_and(|node| node.drained)
}
