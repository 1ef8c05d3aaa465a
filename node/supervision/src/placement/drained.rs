//! Restarts on a drained node: a child that cannot move yet must not stay down.
//!
//! A reservation on a drained node is a *way back*. A child uses it only if no other node has room. A new member of a
//! group may start beside such a child, because the group could not start without it.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::{NodeName, Path, SessionId};

use crate::placement::choice::{can_return, can_return_alone, is_reserved, reserved_on};
use crate::placement::colocation::colocation;
use crate::state::cluster::{Cluster, Group};
use crate::state::colocated::CachedView;
use crate::state::groups::{collect, colocated_by, group_of};
use crate::state::queries::{is_startable, is_temporary};
use crate::state::subtree::within;

/// Whether the room that is kept for a child is on a drained node, and nothing but the drain is in the way: it goes there
/// where no other node can take it.
pub(crate) fn can_use_drained_reservation(view: CachedView<'_>, path: &Path) -> bool {
    is_reserved(view, path, true)
}

/// Whether room is kept for a child on a drained node, be it that others it stays with are elsewhere for now.
pub(crate) fn has_drained_reservation(cluster: &Cluster, path: &Path) -> bool {
    reserved_on(cluster, path, true).is_some()
}

/// The children for which a drained node keeps room.
pub(crate) fn drained_reservations(cluster: &Cluster) -> impl Iterator<Item = &Path> {
    let drained = cluster.nodes.values().filter(|node| node.drained);
    drained.flat_map(|node| node.sessions.values()).flat_map(|session| &session.reserved)
}

/// The temporary members of a child's group for which a drained node keeps room.
pub(crate) fn temporary_drained_reservations(cluster: &Cluster, path: &Path) -> Vec<Path> {
    let Some(group) = group_of(cluster, path) else { return Vec::new() };
    let sessions = cluster.nodes.values().filter(|node| node.drained).flat_map(|node| node.sessions.values());
    let members = sessions.flat_map(|session| within(&session.reserved, &group));
    members.filter(|member| is_temporary(cluster, member)).cloned().collect()
}

/// The drained node to which a child goes back.
fn goes_back_to<'a>(cluster: &'a Cluster, path: &Path) -> Option<&'a NodeName> {
    reserved_on(cluster, path, true).map(|place| &place.node)
}

/// Those of these that go back to their drained nodes, where nothing but the drain is in the way. What stays together is asked for once.
pub(crate) fn going_back<'a>(view: CachedView<'_>, starting: &'a [Path]) -> BTreeSet<&'a Path> {
    let cluster = view.cluster;
    let mut anchors: BTreeMap<Path, Option<NodeName>> = BTreeMap::new();
    let goes_back = |path: &&Path| {
        let Some(place) = reserved_on(cluster, path, true) else { return false };
        let Some(by) = colocated_by(cluster, path) else { return true };
        let anchor = anchors.entry(by).or_insert_with(|| colocation(view, path).and_then(|together| together.anchor));
        anchor.as_ref().is_none_or(|anchor| *anchor == place.node)
    };
    starting.iter().filter(goes_back).collect()
}

/// Room for what starts in a group, however deep in it, beside those which go back to a drained node once it is their turn: they
/// would wait for it.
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

/// Room on a drained node to which others go back that a child stays together with.
pub(crate) fn beside_those_it_stays_with(view: CachedView<'_>, path: &Path) -> Option<(NodeName, SessionId)> {
    fits_a_drained_node(view.cluster, path).then_some(())?;
    let colocation = colocation(view, path)?;
    first_to_return_to(view, path, colocation.left_behind_on())
}

/// Room on a drained node to which others of its group go back: of use for a child that stays together with nobody, or with
/// none that goes back elsewhere.
pub(crate) fn beside_its_group(view: CachedView<'_>, path: &Path, starting: &[Path]) -> Option<(NodeName, SessionId)> {
    let cluster = view.cluster;
    fits_a_drained_node(cluster, path).then_some(())?;
    let colocation = colocation(view, path);
    if colocation.as_ref().is_some_and(|together| together.left_behind_on().next().is_some()) {
        return None;
    }
    let takes_all = |name: &NodeName| {
        let node = cluster.nodes.get(name);
        node.is_some_and(|node| colocation.as_ref().is_none_or(|together| together.fits(name, node)))
    };
    let back: BTreeSet<&NodeName> = starting.iter().filter_map(|other| goes_back_to(cluster, other)).collect();
    first_to_return_to(view, path, back.into_iter().filter(|name| takes_all(name)))
}

/// Asked first, since it takes no look at others: most of those that wait have none.
fn fits_a_drained_node(cluster: &Cluster, path: &Path) -> bool {
    let mut drained = cluster.nodes.iter().filter(|(_, node)| node.drained);
    drained
        .any(|(name, node)| node.current.is_some_and(|session| can_return_alone(cluster.into(), path, name, session)))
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

/// The processes that wait until what starts at `path` is ready: of each group above it that starts its members in turn, those of
/// the members after it.
pub(crate) fn waiting_for(cluster: &Cluster, path: &Path) -> Vec<Path> {
    let (mut found, mut at) = (Vec::new(), path.clone());
    // The callers only look for ways back among the result.
    if drained_reservations(cluster).next().is_none() {
        return found;
    }
    while let Some(above) = at.parent() {
        let Some(supervisor) = cluster.supervisor(&above) else { break };
        if supervisor.group() == Some(&Group::Starting) {
            let after = supervisor.children.iter().map(|id| above.child(id)).skip_while(|member| *member != at).skip(1);
            for member in after.filter(|member| is_startable(cluster, member)) {
                collect(cluster, &member, &mut found);
            }
        }
        at = above;
    }
    found
}
