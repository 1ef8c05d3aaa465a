//! Chooses the node on which to test a child that is suspected of taking nodes down. See `nodes/suspects.rs`.

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::session::NodeRole;

use crate::placement::ports::WantedPorts;
use crate::state::cluster::{Cluster, Node, Process};
use crate::state::queries::used;

/// If the child is suspected of taking nodes down, this narrows `nodes` to the best ones for testing that suspicion. It
/// prefers nodes without other suspected children, nodes not tested yet, free fixed ports, healthy nodes, emptier
/// nodes, and nodes that are no voters.
pub(super) fn best_for_trial<'c>(
    cluster: &Cluster,
    path: &Path,
    process: &Process,
    ports: &WantedPorts<'_>,
    mut nodes: Vec<(&'c NodeName, &'c Node)>,
) -> Vec<(&'c NodeName, &'c Node)> {
    let Some(evidence) = cluster.suspicion(path) else {
        return nodes;
    };
    let others = cluster
        .head
        .loss_watch
        .suspects
        .iter()
        .filter(|other| cluster.evidence(other).is_some());
    let taken: Vec<&NodeName> = others.filter_map(|other| Some(&cluster.run(other)?.node)).collect();
    let tried = evidence.nodes_of_trials();
    let lost = evidence.nodes();
    let rank = |(name, node): &(&NodeName, &Node)| {
        let suspects = taken.iter().filter(|other| *other == name).count();
        // Prefer a node that was not lost under this child before. Otherwise the child could alternate between two
        // broken machines, and be blamed for their failures.
        let proves_little = (tried.contains(name), evidence.trials > 0 && lost.contains(name));
        let load = (used(node), node.role == NodeRole::Voter);
        (
            process.refused_by.contains(*name),
            suspects,
            proves_little,
            ports.are_taken_on(name),
            node.is_avoided(cluster.head.now),
            load,
        )
    };
    let best = nodes.iter().map(rank).min();
    nodes.retain(|node| Some(rank(node)) == best);
    nodes
}
