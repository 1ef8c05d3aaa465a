//! Finds the children that have the same fixed port on one node.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::cause::CauseClass;
use pando_protocol::ids::{Incarnation, NodeName, Path};

use crate::placement::pinned::Pins;
use crate::state::cluster::{Cluster, Member};
use crate::state::groups::colocated_by;
use crate::state::ports::fixed_ports;
use crate::state::queries::is_meant_to_run;
use crate::state::subtree::entries_within;

/// A fixed port that several children have on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedPort {
    /// The node.
    pub node: NodeName,
    /// The number of the port.
    pub port: u16,
    /// The child that started last, and so probably cannot listen. It may have failed meanwhile.
    pub latest: Path,
    /// The other children, in the order of their starts. There is at least one.
    pub earlier: Vec<Path>,
    /// Whether the specs pin or colocate all of them, so that they may share the port on purpose.
    pub is_intended: bool,
}

/// Lists the shared ports. This visits all children that have a fixed port.
pub fn shared_ports(cluster: &Cluster) -> Vec<SharedPort> {
    let mut users = BTreeMap::<_, BTreeMap<Incarnation, (&Path, Presence)>>::new();
    for top in BTreeSet::from_iter(cluster.index.ports.with_fixed_ports()) {
        for (path, member) in entries_within(&cluster.members, top) {
            if let Some(process) = member.process()
                && let Some((node, run, presence)) = last_run(cluster, path, member)
            {
                for port in fixed_ports(path, &process.spec) {
                    users.entry((node, port)).or_default().insert(run, (path, presence));
                }
            }
        }
    }
    let mut pins = Pins::default();
    let mut found = Vec::new();
    for ((node, port), mut runs) in users {
        let Some((_, (latest, of_latest))) = runs.pop_last() else {
            continue;
        };
        // A run that ended before the latest one began was not in its way.
        runs.retain(|_, (path, presence)| match presence {
            Presence::Running => true,
            Presence::StoppedByFailure => of_latest == Presence::Failed && path.tree() == latest.tree(),
            Presence::Failed => false,
        });
        if runs.is_empty() || of_latest == Presence::StoppedByFailure {
            continue;
        }
        let earlier = Vec::from_iter(runs.into_values().map(|(path, _)| path.clone()));
        let are_colocated =
            colocated_by(cluster, latest).is_some_and(|by| earlier.iter().all(|path| path.is_within(&by)));
        let is_pinned = |path: &Path| cluster.is_on_every_node(path) || pins.is_pinned(cluster, path, node);
        found.push(SharedPort {
            node: node.clone(),
            port,
            is_intended: are_colocated || earlier.iter().chain([latest]).all(is_pinned),
            latest: latest.clone(),
            earlier,
        });
    }
    found
}

/// Names the other child, if one at or below `top` shares a port. The text continues a sentence of `explain`.
pub(super) fn story(cluster: &Cluster, top: &Path) -> Option<String> {
    shared_ports(cluster).iter().find_map(|shared| {
        let (own, other) = if shared.latest.is_within(top) {
            (&shared.latest, shared.earlier.first()?)
        } else {
            (shared.earlier.iter().find(|path| path.is_within(top))?, &shared.latest)
        };
        let subject = if own == top { "it" } else { own.as_str() };
        Some(format!(
            "; {subject} shares port {} on {} with {other}",
            shared.port, shared.node
        ))
    })
}

/// A child that cannot listen spends its budget within seconds, and the report must still name the cause after that.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Running,
    Failed,
    /// A supervisor above the child has failed because of another child.
    StoppedByFailure,
}

fn last_run<'c>(cluster: &Cluster, path: &Path, member: &'c Member) -> Option<(&'c NodeName, Incarnation, Presence)> {
    if let Some(run) = member.run().filter(|run| run.stopping.is_none()) {
        return Some((&run.node, run.incarnation, Presence::Running));
    }
    let has_failed =
        member.has_failed_alone() || cluster.members_above(path).any(|(_, above)| above.failure().is_some());
    if !has_failed || !is_meant_to_run(cluster, path) {
        return None;
    }
    let cause = member.last_cause()?.innermost()?;
    let presence = if cause.class == CauseClass::Stopped {
        Presence::StoppedByFailure
    } else {
        Presence::Failed
    };
    Some((cause.node.as_ref()?, cause.incarnation?, presence))
}
