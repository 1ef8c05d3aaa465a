//! Lists the children that an operator's command would interrupt.

use std::collections::BTreeSet;

use pando_protocol::ids::{NodeName, Path};

use crate::state::cluster::Cluster;
use crate::state::groups::restarting_with;
use crate::state::queries::{is_temporary, runs_on};

/// The children that run on a node, and those on other nodes that their groups restart with them.
pub fn of_drain(cluster: &Cluster, node: &NodeName) -> Vec<Path> {
    let mut runs = cluster.nodes.get(node).map(|node| runs_on(node)).unwrap_or_default();
    runs.retain(|path| !cluster.is_job(path)); // A job finishes where it runs.
    // Sort the runs so that outer groups and early group members come first. The loop below adds the processes that
    // restart with each run. For an early member, those include all later members of its group, so the loop can skip
    // these and walks each group only once.
    runs.sort_by_cached_key(|path| (path.depth(), position(cluster, path)));
    let mut reached = BTreeSet::new();
    for path in runs {
        if reached.insert(path.clone()) && !is_temporary(cluster, &path) {
            reached.extend(restarting_with(cluster, &path));
        }
    }
    reached.into_iter().collect()
}

fn position(cluster: &Cluster, path: &Path) -> Option<usize> {
    cluster.supervisor(&path.parent()?)?.children.position(path.name())
}
