//! Checks the invariants of fixed ports.

use pando_protocol::ids::{NodeName, Path};
use pando_supervision::check::colocated_by;
use pando_supervision::cluster::{Cluster, StopReason};

use super::{Broken, processes};

pub(super) fn no_planned_move_goes_to_a_taken_port(before: &Cluster, after: &Cluster) -> Result<(), Broken> {
    for (path, member, process) in processes(after) {
        let Some(place) = &process.reservation else { continue };
        let moves = member
            .run()
            .is_some_and(|run| matches!(run.stopping, Some(StopReason::Drain | StopReason::Rebalance)));
        let begins = before
            .process(path)
            .is_some_and(|old| old.reservation.is_none() && old.spec == process.spec);
        if moves
            && begins
            && let Some(other) = rival_on(before, path, &place.node)
            && rival_on(after, path, &place.node) == Some(other)
        {
            return Err(format!("{path} moves to {}, which has {other}", place.node));
        }
    }
    Ok(())
}

/// Another child that has one of this child's fixed ports on a node, if the rules care about that.
pub(crate) fn rival_on<'c>(cluster: &'c Cluster, path: &Path, node: &NodeName) -> Option<&'c Path> {
    let own = fixed_ports(cluster, path);
    if own.is_empty() || cluster.head.rules < 9 {
        return None;
    }
    let unit = colocated_by(cluster, path).unwrap_or_else(|| path.clone());
    let sessions = cluster.nodes.get(node)?.sessions.values();
    let mut there = sessions.flat_map(|session| session.assigned.iter().chain(&session.reserved));
    there.find(|other| !other.is_within(&unit) && fixed_ports(cluster, other).iter().any(|port| own.contains(port)))
}

pub(crate) fn fixed_ports(cluster: &Cluster, path: &Path) -> Vec<u16> {
    let Some(process) = cluster.process(path) else {
        return Vec::new();
    };
    process
        .spec
        .all_ports()
        .filter_map(|port| process.spec.port_at(&port, path))
        .collect()
}
