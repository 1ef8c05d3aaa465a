//! Restarts a child on its drained node if it cannot move yet, so that it does not stay down.
//!
//! A child may have a reservation on a drained node, which it uses only if no other node has enough free slots. A new
//! member of a group may start on that node too, because the group could not start without the new member.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::{NodeName, Path, SessionId};

use crate::placement::choice::{can_return, can_return_alone, is_reserved, reserved_on};
use crate::placement::colocation::colocation;
use crate::state::cluster::{Cluster, Group};
use crate::state::colocated::CachedView;
use crate::state::groups::{collect, colocated_by, group_of};
use crate::state::queries::{is_startable, is_temporary};
use crate::state::subtree::within;

/// Whether a child has a reservation on a drained node, and its colocated siblings allow that node. The child uses the
/// reservation if no other node can take it.
pub(crate) fn can_use_drained_reservation(view: CachedView<'_>, path: &Path) -> bool {
    is_reserved(view, path, true)
}

/// Whether a child has a reservation on a drained node, even if its colocated siblings are elsewhere for now.
pub(crate) fn has_drained_reservation(cluster: &Cluster, path: &Path) -> bool {
    reserved_on(cluster, path, true).is_some()
}

/// The children that have a reservation on a drained node.
pub(crate) fn drained_reservations(cluster: &Cluster) -> impl Iterator<Item = &Path> {
    let drained = cluster.nodes.values().filter(|node| node.drained);
    drained
        .flat_map(|node| node.sessions.values())
        .flat_map(|session| &session.reserved)
}

/// The temporary members of a child's group that have a reservation on a drained node.
pub(crate) fn temporary_drained_reservations(cluster: &Cluster, path: &Path) -> Vec<Path> {
    let Some(group) = group_of(cluster, path) else {
        return Vec::new();
    };
    let sessions = cluster
        .nodes
        .values()
        .filter(|node| node.drained)
        .flat_map(|node| node.sessions.values());
    let members = sessions.flat_map(|session| within(&session.reserved, &group));
    members
        .filter(|member| is_temporary(cluster, member))
        .cloned()
        .collect()
}

/// The drained node on which a child has a reservation.
fn goes_back_to<'a>(cluster: &'a Cluster, path: &Path) -> Option<&'a NodeName> {
    reserved_on(cluster, path, true).map(|place| &place.node)
}

/// The children in `starting` that can use a reservation on a drained node. The node of colocated children is looked up
/// only once for each supervisor.
pub(crate) fn going_back<'a>(view: CachedView<'_>, starting: &'a [Path]) -> BTreeSet<&'a Path> {
    let cluster = view.cluster;
    let mut anchors: BTreeMap<Path, Option<NodeName>> = BTreeMap::new();
    let goes_back = |path: &&Path| {
        let Some(place) = reserved_on(cluster, path, true) else {
            return false;
        };
        let Some(by) = colocated_by(cluster, path) else {
            return true;
        };
        let anchor = anchors
            .entry(by)
            .or_insert_with(|| colocation(view, path).and_then(|together| together.anchor));
        anchor.as_ref().is_none_or(|anchor| *anchor == place.node)
    };
    starting.iter().filter(goes_back).collect()
}

/// Finds a drained node on which a child may start, although drained nodes normally get no new children.
///
/// A group starts its members in order, so a child that fits nowhere blocks all later members. If one of those has
/// slots reserved on a drained node, the child may start on a drained node too. Otherwise the drain would keep the
/// group down.
pub(crate) fn beside_those_that_wait_for_it(view: CachedView<'_>, path: &Path) -> Option<(NodeName, SessionId)> {
    if !fits_a_drained_node(view.cluster, path) {
        return None;
    }
    let waiting = waiting_for(view.cluster, path);
    let goes_back = waiting.iter().any(|other| goes_back_to(view.cluster, other).is_some());
    if !goes_back {
        return None;
    }
    beside_those_it_stays_with(view, path).or_else(|| beside_its_group(view, path, &waiting))
}

/// A drained node that can take a child, and on which its colocated siblings run or have a reservation.
pub(crate) fn beside_those_it_stays_with(view: CachedView<'_>, path: &Path) -> Option<(NodeName, SessionId)> {
    if !fits_a_drained_node(view.cluster, path) {
        return None;
    }
    let colocation = colocation(view, path)?;
    first_to_return_to(view, path, colocation.left_behind_on())
}

/// Finds a drained node on which a child can start beside its group: one of the processes in `starting` must have a
/// reservation there. It is `None` if the child's colocated siblings are on a drained node, because the child must then
/// follow those instead.
pub(crate) fn beside_its_group(view: CachedView<'_>, path: &Path, starting: &[Path]) -> Option<(NodeName, SessionId)> {
    let cluster = view.cluster;
    if !fits_a_drained_node(cluster, path) {
        return None;
    }
    let colocation = colocation(view, path);
    if colocation
        .as_ref()
        .is_some_and(|together| together.left_behind_on().next().is_some())
    {
        return None;
    }
    let takes_all = |name: &NodeName| {
        let node = cluster.nodes.get(name);
        node.is_some_and(|node| colocation.as_ref().is_none_or(|together| together.fits(name, node)))
    };
    let back: BTreeSet<&NodeName> = starting
        .iter()
        .filter_map(|other| goes_back_to(cluster, other))
        .collect();
    first_to_return_to(view, path, back.into_iter().filter(|name| takes_all(name)))
}

/// Whether any drained node has the labels and the free slots for a child. This is a cheap first check before the
/// search for a drained node to start on, because it visits no other member and rules out most waiting children.
fn fits_a_drained_node(cluster: &Cluster, path: &Path) -> bool {
    let mut drained = cluster.nodes.iter().filter(|(_, node)| node.drained);
    drained.any(|(name, node)| {
        node.current
            .is_some_and(|session| can_return_alone(cluster.into(), path, name, session))
    })
}

fn first_to_return_to<'n>(
    view: CachedView<'_>,
    path: &Path,
    nodes: impl IntoIterator<Item = &'n NodeName>,
) -> Option<(NodeName, SessionId)> {
    nodes.into_iter().find_map(|name| {
        let session = view.cluster.nodes.get(name)?.current?;
        can_return(view, path, name, session).then(|| (name.clone(), session))
    })
}

/// The processes that cannot start until the member at `path` is ready. They belong to the later members of each
/// starting group above `path`.
pub(crate) fn waiting_for(cluster: &Cluster, path: &Path) -> Vec<Path> {
    let mut found = Vec::new();
    let mut at = path.clone();
    // Callers only want to know which of the later group members have a reservation on a drained node. If the cluster
    // has no such reservation, skip the search for those members.
    if drained_reservations(cluster).next().is_none() {
        return found;
    }
    while let Some(above) = at.parent() {
        let Some(supervisor) = cluster.supervisor(&above) else {
            break;
        };
        if supervisor.group() == Some(&Group::Starting) {
            let after = supervisor
                .children
                .iter()
                .map(|id| above.child(id))
                .skip_while(|member| *member != at)
                .skip(1);
            for member in after.filter(|member| is_startable(cluster, member)) {
                collect(cluster, &member, &mut found);
            }
        }
        at = above;
    }
    found
}
