//! Checks that Pando does not stop the only serving copy of a child with `on_disconnect = "continue"`.
//!
//! A copy may be stopped if a replacement has been ready, if its node is drained or shuts down, or if the node of a
//! replacement that had started has lost its lease too. The cluster remembers only one copy of a child.

use std::collections::BTreeMap;

use pando_protocol::ids::Incarnation;
use pando_supervision::Cluster;

use crate::availability::Availability;
use crate::children::Child;
use crate::machine::Machine;
use crate::surroundings::{now, violate};

/// What is known of each incarnation of each child.
#[derive(Default)]
pub struct Serving(BTreeMap<(String, Incarnation), Process>);

#[derive(Default)]
struct Process {
    serves: bool,
    /// Whether it has served, or its node may have lost a lease while it ran.
    supersedes_older: bool,
}

impl Serving {
    pub fn check(&mut self, machines: &[Machine], availability: &Availability, cluster: &Cluster) {
        let now = now();
        for (index, machine) in machines.iter().enumerate() {
            for child in copies_on(machine) {
                let process = self.0.entry((child.path.clone(), child.incarnation)).or_default();
                let served = std::mem::replace(&mut process.serves, child.serves(now));
                process.supersedes_older |= process.serves || availability.may_have_lost_lease(index);
                let is_stopped = served && !process.serves && machine.is_active();
                if is_stopped && !self.is_replaced(child, machines) && !is_planned(child, machine, cluster) {
                    let details = format!("{} is stopped on n{} before a replacement is ready", child.path, index + 1);
                    violate("the copy that serves stays", details);
                }
            }
        }
    }

    fn is_replaced(&self, child: &Child, machines: &[Machine]) -> bool {
        let mut known = self.0.iter().filter(|((path, _), _)| *path == child.path);
        let mut running = machines.iter().flat_map(copies_on);
        known.any(|((_, incarnation), process)| *incarnation > child.incarnation && process.supersedes_older)
            || running.any(|other| other.path == child.path && other.serves(now()))
    }
}

fn copies_on(machine: &Machine) -> impl Iterator<Item = &Child> {
    machine.children().filter(|child| child.continues())
}

/// Whether the child's node is drained, or the rules have asked this incarnation to stop.
fn is_planned(child: &Child, machine: &Machine, cluster: &Cluster) -> bool {
    let run = cluster.run(&child.path.parse().expect("a path"));
    cluster.nodes.get(machine.name()).is_some_and(|node| node.drained)
        || run.is_some_and(|run| run.incarnation == child.incarnation && run.stopping.is_some())
}
