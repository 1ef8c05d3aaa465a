//! Names the node on which a worker keeps failing, if a sibling shows that the program works on another one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::problem::Problem;
use pando_supervision::cluster::{HistoryEntry, Stage};

use super::facts::Facts;
use super::pools::pool_of;

/// A sibling must have been healthy for this long at the failure. In a common outage, a try can look healthy for a moment.
const PROVEN_AFTER: Duration = Duration::from_secs(2);

/// For each pool and node, the healthy worker that has run there the longest, with the cluster time of its start.
#[derive(Default)]
pub(super) struct HealthyWorkers(RefCell<BTreeMap<Path, OldestByNode>>);

type OldestByNode = BTreeMap<NodeName, (Duration, Path)>;

/// Adds the node to the problem of a worker whose last two failures were there.
pub(super) fn name_node(facts: &Facts<'_>, path: &Path, mut problem: Problem) -> Problem {
    if let Some((node, sibling, elsewhere)) = find(facts, path) {
        problem.cause += &format!("; it has failed repeatedly on {node}, while {sibling} was healthy on {elsewhere}");
        problem.action = format!("check what it needs on {node}; {}", problem.action);
    }
    problem
}

fn find<'a>(facts: &Facts<'a>, path: &Path) -> Option<(&'a NodeName, Path, NodeName)> {
    let cluster = facts.cluster;
    let pool = pool_of(cluster, path)?;
    let node_of = |entry: &'a HistoryEntry| entry.cause.innermost()?.node.as_ref();
    let mut failures = cluster.member(path)?.history.iter().rev().filter(|entry| entry.charged);
    let newest = failures.next()?;
    let node = node_of(newest)?;
    if newest.count == 1 && node_of(failures.next()?) != Some(node) {
        return None;
    }
    let spec_of = |worker: &Path| cluster.process(worker).map(|process| &process.spec);
    let mut pools = facts.healthy_workers.0.borrow_mut();
    let healthy = pools.entry(pool).or_insert_with_key(|pool| oldest_by_node(facts, pool));
    // A sibling proves nothing if it has another version, or has only started after a common outage.
    let (elsewhere, (_, sibling)) = healthy.iter().find(|(other, (since, sibling))| {
        *other != node
            && sibling != path
            && facts.age(*since) >= facts.since(newest.last) + PROVEN_AFTER
            && spec_of(sibling) == spec_of(path)
    })?;
    Some((node, sibling.clone(), elsewhere.clone()))
}

fn oldest_by_node(facts: &Facts<'_>, pool: &Path) -> OldestByNode {
    let mut oldest = OldestByNode::new();
    for worker in facts.cluster.walk(pool) {
        if let Some(run) = facts.cluster.healthy_run(&worker)
            && let Stage::Ready { at, .. } = run.stage
            && oldest.get(&run.node).is_none_or(|(since, _)| at < *since)
        {
            oldest.insert(run.node.clone(), (at, worker));
        }
    }
    oldest
}
