//! Checks during a fault that every child runs again in time, and that a half-broken node attracts no work.
//!
//! The first promise holds while the cluster [commits quickly](crate::requests), and one machine without any fault is
//! up and not drained. A pool on every node is owed only on such machines, and a cron job owes its next run. The
//! promise does not hold for a child with `"keep"`, for a job that runs once, or for a program that crashes.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::handover::HANDOVER_LEASE;
use pando_protocol::ids::{Incarnation, Path};
use pando_supervision::Cluster;
use pando_supervision::cluster::Node;

use crate::availability::Availability;
use crate::clients::CRASHER;
use crate::guard::Guard;
use crate::host::is_container;
use crate::machine::Machine;
use crate::parts::{CRON_EVERY_MS, CRON_JOB, EVERY_NODE, KEPT, NEEDY, PATIENCE_MS, PATIENT, Part, WEB};
use crate::requests::commits_quickly;
use crate::schedule::{FaultKind, Setup};
use crate::surroundings::{now, scaled, shared, violate, with_lease};

/// A child must be ready within this time, and the time that its program needs. The limit allows for a lease, and for
/// one node that gives the run back.
const READY_MS: u64 = 8_000;
/// A node counts as lost lately for this long. The cluster avoids it for a minute after its return.
const LATELY_MS: u64 = 50_000;
/// The cluster must notice a frozen or full disk within this time.
const FROZEN_MS: u64 = 6_000;

#[derive(Default)]
pub struct Starts {
    /// Since when each child has been owed.
    owed: BTreeMap<String, u64>,
    term: u64,
    /// The machines that any fault has hit.
    hit: BTreeSet<usize>,
    /// The losses of each machine in the last state, and when that number last grew.
    losses: BTreeMap<usize, (u64, Option<u64>)>,
    excused: BTreeSet<usize>,
    cron_run: Option<Incarnation>,
    /// Since when each machine has had a frozen or full disk without being avoided, although it could tell the leader.
    frozen: BTreeMap<usize, u64>,
    /// Whether a wall clock has been ahead. A cron job may then wait until its last time has really passed.
    has_clock_jumped: bool,
}

impl Starts {
    /// Notes that a fault has begun on a machine. It may hit a child that was about to be ready.
    pub fn note_fault(&mut self, machine: usize, kind: FaultKind) {
        self.hit.insert(machine);
        self.has_clock_jumped |= kind == FaultKind::ClockJump;
        self.restart_limits();
    }

    fn restart_limits(&mut self) {
        self.owed.clear();
        self.frozen.clear();
    }

    /// Notes that the operator drains a machine. The end of the drain also ends the node's penalty.
    pub fn excuse(&mut self, machine: usize) {
        self.excused.insert(machine);
    }

    pub fn check(&mut self, setup: &Setup, machines: &[Machine], availability: &Availability, cluster: &Cluster) {
        let nodes = Vec::from_iter(
            machines
                .iter()
                .map(|machine| cluster.nodes.get(machine.name()).map(AsRef::as_ref)),
        );
        let is_healthy = |index: usize| {
            let takes_work = |node: &Node| node.current.is_some() && !node.drained && node.losses == 0;
            !self.hit.contains(&index) && availability.is_served(index, now()) && nodes[index].is_some_and(takes_work)
        };
        let healthy = Vec::from_iter((0..machines.len()).filter(|index| is_healthy(*index)));
        self.check_cron_run(machines, &nodes, cluster, healthy.first().copied());
        let has_new_leader = std::mem::replace(&mut self.term, availability.term) != availability.term;
        // The cluster waits for a node that has the lease of a handover. That holds for a restarted container too,
        // because it cannot prove that its old session has ended.
        let is_awaited = |(index, node): (usize, &Option<&Node>)| {
            let is_well = availability.is_served(index, now()) && !machines[index].is_handing_over();
            let held = machines[index]
                .guard
                .as_ref()
                .and_then(Guard::lease_left)
                .map(|(id, _)| id);
            let is_in_use = |node: &Node, id| is_well && node.current == id && (held == id || !is_container(index));
            node.is_some_and(|node| {
                node.sessions
                    .iter()
                    .any(|(id, session)| session.lease >= HANDOVER_LEASE && !is_in_use(node, Some(*id)))
            })
        };
        if has_new_leader
            || nodes.iter().enumerate().any(is_awaited)
            || healthy.is_empty()
            || !commits_quickly(machines, availability)
        {
            return self.restart_limits();
        }
        let served = Vec::from_iter((0..machines.len()).filter(|index| availability.is_served(*index, now())));
        self.check_frozen_disks(&served, &nodes, cluster);

        // A starved node may keep its lease, and its children then rightly stay there.
        let starved = machines.iter().filter(|machine| machine.condition.starved_ms > 0);
        let staying = starved
            .flat_map(Machine::children)
            .filter(|child| child.is_current_in(cluster));
        let children = served
            .iter()
            .flat_map(|index| machines[*index].children())
            .chain(staying);
        let ready = children.filter(|child| child.serves(now()) || child.path == CRON_JOB);
        let mut ready = BTreeSet::from_iter(ready.map(|child| child.path.as_str()));
        ready.extend(self.has_clock_jumped.then_some(CRON_JOB));
        let missing = cluster.members.keys().filter(|path| !ready.contains(path.as_str()));
        let mut missing =
            BTreeMap::from_iter(missing.filter_map(|path| Some((path.to_string(), limit_of(path, setup, cluster)?))));
        for index in healthy.into_iter().filter(|_| setup.has(Part::EveryNode)) {
            if !machines[index]
                .children()
                .any(|child| child.path.starts_with(EVERY_NODE))
            {
                missing.insert(
                    format!("the worker of {EVERY_NODE} on n{}", index + 1),
                    with_lease(READY_MS),
                );
            }
        }
        self.owed.retain(|path, _| missing.contains_key(path));
        for (path, limit) in missing {
            if *self.owed.entry(path.clone()).or_insert_with(now) + limit < now() {
                violate(
                    "a child starts in time",
                    format!("{path} has not been ready for {limit} ms"),
                );
            }
        }
    }

    fn check_frozen_disks(&mut self, served: &[usize], nodes: &[Option<&Node>], cluster: &Cluster) {
        let takes_work = |node: &Node| node.current.is_some() && !node.is_avoided(cluster.head.now);
        let frozen = served
            .iter()
            .filter(|index| !shared().disks[**index].takes_writes() && !self.excused.contains(index));
        let unnoticed = frozen.filter(|index| nodes[**index].is_some_and(takes_work));
        self.frozen = unnoticed
            .map(|index| (*index, self.frozen.get(index).copied().unwrap_or_else(now)))
            .collect();
        if let Some((index, _)) = self
            .frozen
            .iter()
            .find(|(_, since)| **since + scaled(FROZEN_MS) < now())
        {
            violate(
                "healthy nodes come first",
                format!("n{} is not avoided, although it cannot write", index + 1),
            );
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
        let lost_at = chosen
            .and_then(|chosen| self.losses.get(&chosen)?.1)
            .filter(|at| now() < at + LATELY_MS);
        if let (Some(chosen), Some(healthy), Some(_)) = (chosen, healthy, lost_at) {
            let details = format!(
                "{CRON_JOB} went to n{}, which was lost lately, and not to n{}",
                chosen + 1,
                healthy + 1
            );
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
    let is_exempt = spec.job.is_some() || spec.on_every_node || spec.place.stay || path.as_str() == KEPT;
    let own = match spec.command.program.as_str() {
        _ if path.as_str() == CRON_JOB => CRON_EVERY_MS,
        _ if is_exempt => return None,
        // It prefers a half-broken node with its port to a healthy one without.
        _ if spec.has_ports() => return None,
        CRASHER | NEEDY => return None,
        WEB => setup.web_start_ms,
        PATIENT => scaled(PATIENCE_MS),
        _ => 0,
    };
    Some(with_lease(READY_MS) + own)
}
