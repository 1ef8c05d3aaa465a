//! Warns of the children whose `shutdown` does not fit into the shutdown of their node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_protocol::handover::{LEAST_GRACE, SHUTDOWN_LIMIT};
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::message::Freshness::Linearizable;
use pando_protocol::spec::{ProcessSpec, Shutdown, TreeSpec, Work};

use super::staying::names;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::stderr;
use crate::waiting::unless_gone;

/// Names those of `runs` that the node may kill within their grace period, if they all stop with it.
pub async fn warn_of_slow_stops(connection: &Connection, node: &NodeName, runs: &BTreeSet<Path>) {
    let mut specs = Vec::new();
    for tree in BTreeSet::from_iter(runs.iter().map(Path::tree)) {
        match unless_gone(connection.spec(tree, None, false, Linearizable).await) {
            Ok(read) => specs.extend(read.map(|read| read.value)),
            Err(Failure { error, .. }) => {
                let why = error.map(|error| format!(": {error:#}")).unwrap_or_default();
                return stderr::eprint_message(format_args!(
                    "pando: warning: it is unknown whether the children of {node} can stop within {SHUTDOWN_LIMIT:?}{why}"
                ));
            }
        }
    }
    let slow = slow_stops(&specs, runs);
    if !slow.is_empty() {
        stderr::eprint_message(format_args!(
            "pando: warning: when {node} stops, its children get {SHUTDOWN_LIMIT:?} in total, so these may be killed before their \
             shutdown time is over: {}; to avoid that, run `pando stop PATH --wait` first and `pando start PATH` afterwards",
            names(slow)
        ));
    }
}

/// A node stops the children of a tree in reverse order, but the workers of a pool together. The key `after` changes
/// that order, so a child that it may delay is assumed to stop last among the linked trees.
fn slow_stops<'r>(specs: &[TreeSpec], runs: &'r BTreeSet<Path>) -> Vec<&'r Path> {
    let parents = BTreeSet::from_iter(runs.iter().filter_map(Path::parent));
    let needed = BTreeSet::from_iter(specs.iter().flat_map(|spec| spec.policies.after.values().flatten()));
    // The grace period of each child or pool, and the time by which it has stopped in the order of its tree.
    let mut times = BTreeMap::new();
    let mut with_dependents = Duration::ZERO;
    for spec in specs {
        let mut end = Duration::ZERO;
        let mut is_linked = !spec.policies.after.is_empty();
        for (path, child) in spec.children().into_iter().rev() {
            is_linked |= is_within(&path, &needed);
            let process = match &child.work {
                Work::Process(process) if runs.contains(&path) => process,
                Work::Pool(pool) if parents.contains(&path) => &pool.process,
                _ => continue,
            };
            let drain = process.service.as_ref().map_or(Duration::ZERO, |service| service.drain);
            end = end.saturating_add(drain).saturating_add(grace(process));
            times.insert(path, (grace(process), end, is_linked));
        }
        if is_linked {
            with_dependents = with_dependents.saturating_add(end);
        }
    }
    let is_slow = |run: &&Path| {
        let time = times.get(*run).or_else(|| times.get(&run.parent()?));
        time.is_some_and(|&(grace, end, is_linked)| {
            let end = if is_linked { with_dependents } else { end };
            grace > LEAST_GRACE && end > SHUTDOWN_LIMIT
        })
    };
    runs.iter().filter(is_slow).collect()
}

fn is_within(path: &Path, members: &BTreeSet<&Path>) -> bool {
    std::iter::successors(Some(path.clone()), Path::parent).any(|at| members.contains(&at))
}

fn grace(process: &ProcessSpec) -> Duration {
    match process.shutdown {
        Shutdown::Grace(time) => time,
        Shutdown::BrutalKill => Duration::ZERO,
        Shutdown::Infinity => Duration::MAX,
    }
}
