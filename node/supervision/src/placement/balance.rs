//! Finds the moves that spread children evenly, or that take the workers of pools off a node.

use std::collections::BTreeMap;

use pando_protocol::deploy::{Move, MoveGoal};
use pando_protocol::ids::{NodeName, Path, SessionId};

use crate::placement::choice::nodes_that_fit;
use crate::placement::exclusion::exclusion;
use crate::placement::fit::{crowds, rank};
use crate::placement::ports::WantedPorts;
use crate::state::cluster::Cluster;
use crate::state::groups::{colocated_by, is_group, is_taken_down_with};
use crate::state::queries::{goes_on, is_drained, is_temporary};
use crate::state::transition::Transition;
use crate::state::turns::pool_of;

/// The most times that a rebalance goes through all children in search of moves. It takes several rounds, because one
/// move can make another one worthwhile.
const PASSES: usize = 4;

/// Whether a child can restart on another node without an effect on other children, and without losing its work.
pub(crate) fn may_move_alone(cluster: &Cluster, path: &Path) -> bool {
    cluster
        .process(path)
        .is_some_and(|process| process.spec.job.is_none() && process.spec.on_demand.is_none())
        && !is_temporary(cluster, path)
        && colocated_by(cluster, path).is_none()
        && !path.parent().is_some_and(|parent| is_group(cluster, &parent))
}

/// Plans the moves that rebalance children or take workers off a node, as `goal` asks. Moves of pool workers come
/// first, because the rest of a pool keeps serving while one worker moves.
pub fn moves(cluster: &Cluster, goal: &MoveGoal) -> Vec<Move> {
    let is_meant = |path: &Path, node: &NodeName| match goal {
        MoveGoal::Rebalance(top) => top.as_ref().is_none_or(|top| path.is_within(top)),
        MoveGoal::Leave(left) => node == left && pool_of(cluster, path).is_some(),
        MoveGoal::LeaveWithMailbox(left) => {
            let has_mailbox = cluster
                .process(path)
                .is_some_and(|process| process.spec.mailbox.is_some());
            node == left && has_mailbox && pool_of(cluster, path).is_some()
        }
        _ => false,
    };
    let is_free = |path: &&Path| {
        let run = cluster
            .healthy_run(path)
            .filter(|run| run.plan.is_none() && !is_drained(cluster, &run.node));
        run.is_some_and(|run| is_meant(path, &run.node))
            && may_move_alone(cluster, path)
            && goes_on(cluster, path)
            && !is_taken_down_with(cluster, path)
            && !cluster.index.turns.spares().contains(*path)
    };
    let mut candidates: Vec<&Path> = cluster.members.keys().filter(is_free).collect();
    candidates.sort_by_key(|path| pool_of(cluster, path).is_none());
    // Plan on a copy of the state, and reserve slots there for each move, so that later choices see them as used.
    let mut copy = cluster.clone();
    let mut change = Transition::new(&mut copy, 0);
    let mut leaving = BTreeMap::new();
    let mut found = Vec::new();
    for _ in 0..PASSES {
        let before = found.len();
        candidates.retain(|path| {
            let must_leave = matches!(goal, MoveGoal::Leave(_) | MoveGoal::LeaveWithMailbox(_));
            let Some((from, to, session)) = better_node(&change.cluster, path, &leaving, must_leave) else {
                return true;
            };
            change.reserve(path, to.clone(), session);
            *leaving.entry(from.clone()).or_default() += 1;
            found.push(Move {
                path: (*path).clone(),
                from,
                to,
            });
            false
        });
        if found.len() == before {
            break;
        }
    }
    found.sort_by_cached_key(|one| (pool_of(cluster, &one.path).is_none(), one.path.clone()));
    found
}

/// Finds a better node for a running child. Returns its current node, the better node and that node's session.
/// `leaving` counts the runs that the moves planned so far take off each node.
fn better_node(
    cluster: &Cluster,
    path: &Path,
    leaving: &BTreeMap<NodeName, usize>,
    must_leave: bool,
) -> Option<(NodeName, NodeName, SessionId)> {
    let process = cluster.process(path)?;
    let here = &cluster.run(path)?.node;
    let ports = WantedPorts::of(cluster, path);
    let mut nodes = nodes_that_fit(cluster, process, |name, node| {
        name != here && exclusion(path, process, name, node).is_none() && !ports.are_taken_on(name)
    })?;
    nodes.insert(0, (here, cluster.nodes.get(here)?));
    let ranks = nodes
        .iter()
        .zip(crowds(cluster, path, &process.spec, &nodes))
        .map(|((name, node), crowd)| {
            let mut rank = rank(cluster, name, node, &[process], crowd);
            rank.children -= leaving.get(*name).copied().unwrap_or(0) + usize::from(*name == here);
            // Placement avoids nodes with recent failures. Ignore that for the child's current node, because it is no reason
            // to move a running child.
            rank.is_avoided &= *name != here;
            rank.is_late &= *name != here;
            rank.lacks_port = ports.stay_taken_on(name);
            (rank, *name, node.current)
        });
    // Skip other nodes that have recently failed to start the child, and the current node if the child must leave. The
    // current node is first in the list, so the child stays in case of a tie.
    let usable = ranks.filter(|(rank, name, _)| {
        if *name == here {
            !must_leave
        } else {
            rank.penalty == 0 && !rank.has_refused
        }
    });
    let (_, best, session) = usable
        .min_by_key(|(rank, ..)| *rank)
        .filter(|(_, name, _)| *name != here)?;
    Some((here.clone(), best.clone(), session?))
}
