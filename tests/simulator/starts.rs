//! Checks during a fault that every child runs again in time, and that a node which was lost attracts no work.
//!
//! The first promise holds while the cluster [commits quickly](crate::requests), and one machine without any fault is
//! up and not drained. It does not hold for a child that is tied to its node, or for a job.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::{Incarnation, Path};
use pando_supervision::Cluster;
use pando_supervision::cluster::Node;

use crate::availability::Availability;
use crate::clients::CRASHER;
use crate::machine::Machine;
use crate::parts::{CRON_JOB, KEPT, PATIENCE_MS, PATIENT, WEB};
use crate::requests::commits_quickly;
use crate::schedule::Setup;
use crate::surroundings::{now, scaled, violate};

/// A child must be ready within this time, and the time that its program needs. The limit allows for a lease, and for
/// one node that gives the run back.
const READY_MS: u64 = 8_000;
/// A node counts as lost lately for this long. The cluster avoids it for a minute after its return.
const LATELY_MS: u64 = 50_000;

#[derive(Default)]
pub struct Starts {
    /// Since when each child has been owed.
    owed: BTreeMap<Path, u64>,
    term: u64,
    /// The machines that any fault has hit.
    hit: BTreeSet<usize>,
    /// The losses of each machine in the last state, and when that number last grew.
    losses: BTreeMap<usize, (u64, Option<u64>)>,
    excused: BTreeSet<usize>,
    cron_run: Option<Incarnation>,
}

impl Starts {
    /// Notes that a fault has begun on a machine. It may hit a child that was about to be ready.
    pub fn note_fault(&mut self, machine: usize) {
        self.hit.insert(machine);
        self.owed.clear();
    }

    /// Notes that the operator drains a machine. The end of the drain also ends the node's penalty.
    pub fn excuse(&mut self, machine: usize) {
        self.excused.insert(machine);
    }

    pub fn check(&mut self, setup: &Setup, machines: &[Machine], availability: &Availability, cluster: &Cluster) {
        let nodes = Vec::from_iter(machines.iter().map(|machine| cluster.nodes.get(machine.name()).map(AsRef::as_ref)));
        let is_healthy = |index: usize| {
            let takes_work = |node: &Node| node.current.is_some() && !node.drained && node.losses == 0;
            !self.hit.contains(&index) && availability.is_served(index, now()) && nodes[index].is_some_and(takes_work)
        };
        let healthy = (0..machines.len()).find(|index| is_healthy(*index));
        self.check_cron_run(machines, &nodes, cluster, healthy);
        let has_new_leader = std::mem::replace(&mut self.term, availability.term) != availability.term;
        if has_new_leader || healthy.is_none() || !commits_quickly(machines, availability) {
            return self.owed.clear();
        }
        let served = (0..machines.len()).filter(|index| availability.is_served(*index, now()));
        let children = served.flat_map(|index| &machines[index].guard).flat_map(|guard| guard.children.values());
        let ready = BTreeSet::from_iter(children.filter(|child| child.serves(now())).map(|child| child.path.as_str()));
        let missing = cluster.members.keys().filter(|path| !ready.contains(path.as_str()));
        let missing = Vec::from_iter(missing.filter_map(|path| Some((path, limit_of(path, setup, cluster)?))));
        self.owed.retain(|path, _| missing.iter().any(|(other, _)| *other == path));
        for (path, limit) in missing {
            if *self.owed.entry(path.clone()).or_insert_with(now) + limit < now() {
                violate("a child starts in time", format!("{path} has not been ready for {limit} ms"));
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
        let chosen = chosen.filter(|chosen| !self.excused.contains(chosen));
        // This uses the losses of the last state, because the node may have been lost after it got the run.
        let lost_at = chosen.and_then(|chosen| self.losses.get(&chosen)?.1).filter(|at| now() < at + LATELY_MS);
        if let (Some(chosen), Some(healthy), Some(_)) = (chosen, healthy, lost_at) {
            let details =
                format!("{CRON_JOB} went to n{}, which was lost lately, and not to n{}", chosen + 1, healthy + 1);
            violate("healthy nodes come first", details);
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

/// How long the member at `path` may take to become ready, if that is promised.
fn limit_of(path: &Path, setup: &Setup, cluster: &Cluster) -> Option<u64> {
    let process = cluster.process(path).filter(|process| !process.is_spare)?;
    let spec = &process.spec;
    let is_exempt = spec.job.is_some() || spec.on_every_node || path.as_str() == KEPT;
    let own = match spec.command.program.as_str() {
        _ if is_exempt => return None,
        CRASHER => return None,
        WEB => setup.web_start_ms,
        PATIENT => scaled(PATIENCE_MS),
        _ => 0,
    };
    Some(scaled(READY_MS) + own)
}
