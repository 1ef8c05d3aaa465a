//! Names the subjects that each problem affects.
//!
//! If an outage grows, a larger problem includes the smaller ones, which then leave the list. `pando alert` reads
//! [`Problem::affects`] to tell that from their end.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::problem::Problem;
use pando_supervision::Cluster;

use super::ProblemKind;
use super::pools::{id_of, pool_for, pool_of};

/// A problem that affects more members than this names their trees instead, so that the list stays short.
const MOST_NAMED: usize = 20;
/// The cause of a problem names this many of the dependents that are down too.
const MOST_IN_CAUSE: usize = 5;
/// The kinds whose subject is down, with all members below it.
const DOWN: [ProblemKind; 6] = [
    ProblemKind::JobFailed,
    ProblemKind::Failed,
    ProblemKind::Quarantined,
    ProblemKind::Unreachable,
    ProblemKind::StoppedByRule,
    ProblemKind::Waiting,
];

/// Fills in the subjects. `stranded` has the children whose problems each lost node hides, and `behind_nodes` has those
/// that wait for them. `covered` has the problems that those of other members include.
pub(super) fn name_all(
    cluster: &Cluster,
    listed: &mut [Problem],
    stranded: &BTreeMap<NodeName, Vec<Path>>,
    behind_nodes: &BTreeMap<NodeName, Vec<Path>>,
    covered: &[(Path, Problem)],
) {
    let members = Vec::from_iter(listed.iter().map(|problem| own_members(cluster, problem, stranded)));
    let mut holders = BTreeMap::new();
    for (index, paths) in members.iter().enumerate() {
        holders.extend(paths.iter().map(|path| (path.clone(), index)));
    }
    let of_node = |problem: &Problem| children_of(cluster, problem, behind_nodes).unwrap_or_default();
    let mut dependents = Vec::from_iter(listed.iter().map(of_node));
    for (by, problem) in covered {
        let mut upwards = std::iter::successors(Some(by.clone()), Path::parent);
        // If all children of a supervisor are down, it has no problem of its own.
        let below = || {
            holders
                .range(by.clone()..)
                .find(|(path, _)| path.is_within(by))
                .map(|(_, index)| index)
        };
        if let Some(index) = upwards.find_map(|path| holders.get(&path)).or_else(below)
            && let Some(path) = problem.path()
            && !path.is_within(by)
        {
            dependents[*index].insert(with_its_pool(cluster, path));
        }
    }
    for ((problem, mut paths), dependents) in listed.iter_mut().zip(members).zip(dependents) {
        // A token for one tree may read the problems of its members, and must not learn of other trees.
        let tree = problem.path().map(|path| path.tree());
        let may_be_named = |path: &&Path| tree.as_ref().is_none_or(|tree| *tree == path.tree());
        problem.cause += &down_too(cluster, dependents.difference(&paths).filter(may_be_named)).unwrap_or_default();
        paths.extend(dependents);
        if paths.len() > MOST_NAMED {
            paths = paths.iter().map(|path| Path::root(&path.tree())).collect();
        }
        if ProblemKind::NodeDown.is_kind_of(problem) {
            problem.affects.push(problem.subject.clone());
        }
        problem.affects.extend(paths.iter().map(Path::to_string));
    }
}

/// Names the dependents that have no healthy process. The text continues a cause.
fn down_too<'a>(cluster: &Cluster, dependents: impl Iterator<Item = &'a Path>) -> Option<String> {
    let serves = |path: &Path| cluster.is_job(path) || cluster.healthy_run(path).is_some();
    let down = Vec::from_iter(
        dependents
            .filter(|path| !cluster.walk(path).iter().any(serves))
            .map(Path::as_str),
    );
    Some(match down.as_slice() {
        [] => return None,
        [only] => format!("; {only} is down too"),
        all if all.len() <= MOST_IN_CAUSE => format!("; these are down too: {}", all.join(", ")),
        all => format!(
            "; these are down too: {} and {} more",
            all[..MOST_IN_CAUSE].join(", "),
            all.len() - MOST_IN_CAUSE
        ),
    })
}

/// The children that a map has for the node of this problem. It is `None` unless the problem is about a lost node.
fn children_of(
    cluster: &Cluster,
    problem: &Problem,
    of_nodes: &BTreeMap<NodeName, Vec<Path>>,
) -> Option<BTreeSet<Path>> {
    if !ProblemKind::NodeDown.is_kind_of(problem) {
        return None;
    }
    let node = problem.subject.parse::<NodeName>().ok();
    let children = node.and_then(|node| of_nodes.get(&node)).into_iter().flatten();
    Some(children.map(|child| with_its_pool(cluster, child.clone())).collect())
}

/// The members that a problem affects, apart from those that only depend on them.
fn own_members(cluster: &Cluster, problem: &Problem, stranded: &BTreeMap<NodeName, Vec<Path>>) -> BTreeSet<Path> {
    if let Some(children) = children_of(cluster, problem, stranded) {
        return children;
    }
    let Some(path) = problem.path() else {
        return BTreeSet::new();
    };
    if pool_for(cluster, &path, problem).is_some() {
        return [path].into();
    }
    let is_of_workers = problem.id == id_of(&path);
    let is_down = DOWN.iter().any(|kind| kind.is_kind_of(problem));
    BTreeSet::from_iter((is_of_workers || is_down).then_some(path))
}

/// The workers of a pool may share one problem, so a worker stands for its pool.
fn with_its_pool(cluster: &Cluster, member: Path) -> Path {
    pool_of(cluster, &member).unwrap_or(member)
}
