//! Whether one node can take a child, and how good a choice it is.

use std::time::Duration;

use pando_protocol::ids::NodeName;
use pando_protocol::spec::ProcessSpec;

use crate::state::cluster::{Cluster, Node, Process, Refusal};
use crate::state::queries::{free, used};

/// The time in which a penalty halves.
const PENALTY_HALVES: Duration = Duration::from_secs(60);

/// Whether a node can take a child.
pub(crate) fn takes(node: &Node, process: &Process) -> bool {
    let takes_work = node.current.is_some() && !node.drained;
    takes_work && has_room(node, &process.spec) && has_labels(node, &process.spec)
}

/// Why a node cannot take a child; `None` where it can.
pub(crate) fn obstacle(node: &Node, process: &Process) -> Option<String> {
    if takes(node, process) {
        return None;
    }
    let what = match node.current {
        None => "is down".into(),
        Some(_) if node.drained => "is drained".into(),
        Some(_) => lacking_labels(node, &process.spec).unwrap_or_else(|| {
            format!("has {} of {} slots free, {} needed", free(node), node.slots, process.spec.slots)
        }),
    };
    Some(what)
}

/// Which labels a node lacks that a child requires; `None` where it has them all.
pub(crate) fn lacking_labels(node: &Node, spec: &ProcessSpec) -> Option<String> {
    if has_labels(node, spec) {
        return None;
    }
    if let Some(feature) = node.too_old_for(spec) {
        return Some(format!("is too old for {} (upgrade it)", feature.name));
    }
    if spec.place.require.is_subset(&node.labels) {
        return node.cannot_enforce(spec.needed_abilities());
    }
    let missing: Vec<_> = spec.place.require.difference(&node.labels).map(ToString::to_string).collect();
    Some(format!("lacks the label {}", missing.join(" and ")))
}

pub(crate) fn has_labels(node: &Node, spec: &ProcessSpec) -> bool {
    spec.place.require.is_subset(&node.labels)
        && node.too_old_for(spec).is_none()
        && node.can_enforce(spec.needed_abilities())
}

pub(crate) fn has_room(node: &Node, spec: &ProcessSpec) -> bool {
    used(node) + u64::from(spec.slots) <= u64::from(node.slots)
}

pub(crate) type Rank = (bool, std::cmp::Reverse<usize>, u32, u32, usize);

/// The least is the best; of equal ones the first by name is taken.
pub(crate) fn rank(cluster: &Cluster, name: &NodeName, node: &Node, all: &[&Process], crowd: u32) -> Rank {
    let preferred = all.iter().map(|process| process.spec.place.prefer.intersection(&node.labels).count()).sum();
    let penalties = all.iter().filter_map(|process| process.refusals.get(name));
    let penalty = penalties.map(|refusal| refusal.count_at(cluster.head.now)).fold(0, u32::saturating_add);
    let children = node.sessions.values().map(|session| session.assigned.len() + session.kept.len()).sum();
    let refused = all.iter().any(|process| process.refused_by.contains(name));
    (refused, std::cmp::Reverse(preferred), penalty, crowd, children)
}

impl Refusal {
    /// The time from `now` until no failed start counts any more.
    pub fn penalty_left(&self, now: Duration) -> Duration {
        (self.at + PENALTY_HALVES * (u32::BITS - self.count.leading_zeros())).saturating_sub(now)
    }

    /// How many failed starts still count at `now`.
    pub fn count_at(&self, now: Duration) -> u32 {
        let halvings = now.saturating_sub(self.at).as_secs() / PENALTY_HALVES.as_secs();
        self.count.checked_shr(u32::try_from(halvings).unwrap_or(u32::MAX)).unwrap_or(0)
    }
}
