//! Checks that placement avoids a node that was lost recently or cannot write to its disk.

use std::collections::BTreeMap;

use pando_protocol::ids::Incarnation;
use pando_supervision::Cluster;
use pando_supervision::cluster::Node;

use crate::availability::Availability;
use crate::chances;
use crate::machine::Machine;
use crate::majority::Majority;
use crate::parts::CRON_JOB;
use crate::surroundings::{now, scaled, shared, violate};

const PROMISE: &str = "healthy nodes come first";
/// A node counts as lost lately for this long. The cluster avoids it for a minute after its return.
const LATELY_MS: u64 = 50_000;
/// The cluster must notice a frozen or full disk within this time, and the delay of [`COMMITS`] commits.
const FROZEN_MS: u64 = 6_000;
const COMMITS: u64 = 4;

#[derive(Default)]
pub struct Avoidance {
    /// The losses of each machine in the last state, and when that number last grew.
    losses: BTreeMap<usize, (u64, Option<u64>)>,
    /// When the last drain of each machine ends.
    drained_until: BTreeMap<usize, u64>,
    cron_run: Option<Incarnation>,
    /// Since when each machine has had a frozen or full disk without being avoided, although it could tell the leader.
    frozen: BTreeMap<usize, u64>,
}

impl Avoidance {
    /// Notes that a machine is drained. The end of the drain also ends the node's penalty for all that happened before.
    pub fn note_drain(&mut self, machine: usize, until: u64) {
        let known = self.drained_until.entry(machine).or_default();
        *known = until.max(*known);
    }

    fn is_forgiven(&self, machine: usize) -> bool {
        self.drained_until
            .get(&machine)
            .is_some_and(|until| now() < until + LATELY_MS)
    }

    pub fn check(&mut self, machines: &[Machine], availability: &Availability, majority: &Majority, cluster: &Cluster) {
        let nodes = Vec::from_iter(machines.iter().map(|machine| machine.node_in(cluster)));
        let spotless = (0..machines.len())
            .find(|index| availability.is_served(*index, now()) && machines[*index].was_never_avoided(cluster));
        self.check_cron_run(machines, &nodes, cluster, spotless);
        let takes_work = |node: &Node| node.current.is_some() && !node.is_avoided(cluster.head.now);
        for (index, machine) in machines.iter().enumerate() {
            let can_write = shared().disks[index].takes_writes();
            let is_owed = !can_write
                && availability.is_served(index, now())
                && !self.is_forgiven(index)
                && !machine.is_awaited(cluster, true)
                && nodes[index].is_some_and(takes_work);
            let Some(working) = majority.working.filter(|_| is_owed) else {
                self.frozen.remove(&index);
                continue;
            };
            let since = working.since.max(*self.frozen.entry(index).or_insert_with(now));
            if since + scaled(FROZEN_MS) + COMMITS * working.delay_ms < now() {
                violate(
                    PROMISE,
                    format!("n{} is not avoided, although it cannot write", index + 1),
                );
            }
        }
    }

    fn check_cron_run(
        &mut self,
        machines: &[Machine],
        nodes: &[Option<&Node>],
        cluster: &Cluster,
        healthy: Option<usize>,
    ) {
        let run = cluster.run(&CRON_JOB.parse().expect("a path"));
        let new = run.filter(|run| self.cron_run.replace(run.incarnation) != Some(run.incarnation));
        let chosen = new.and_then(|run| machines.iter().position(|machine| *machine.name() == run.node));
        let chosen = chosen.filter(|chosen| !self.is_forgiven(*chosen));
        let is_tempting = |(index, (_, lost_at)): (&usize, &(u64, Option<u64>))| {
            lost_at.is_some_and(|at| now() < at + LATELY_MS) && nodes[*index].is_some_and(|node| node.current.is_some())
        };
        if chosen.is_some() && healthy.is_some() && self.losses.iter().any(is_tempting) {
            chances::note(PROMISE);
        }
        // This uses the losses of the last state, because the node may have been lost after it got the run.
        let lost_at = chosen
            .and_then(|chosen| self.losses.get(&chosen)?.1)
            .filter(|at| now() < at + LATELY_MS);
        if let (Some(chosen), Some(healthy), Some(_)) = (chosen, healthy, lost_at) {
            let details = format!(
                "{CRON_JOB} went to n{}, which was lost lately, and not to n{}",
                chosen + 1,
                healthy + 1
            );
            violate(PROMISE, details);
        }
        for (index, node) in nodes.iter().enumerate() {
            let (losses, at) = self.losses.entry(index).or_default();
            let now_lost = node.map_or(0, |node| node.losses);
            if std::mem::replace(losses, now_lost) < now_lost {
                *at = Some(now());
            }
        }
    }
}
