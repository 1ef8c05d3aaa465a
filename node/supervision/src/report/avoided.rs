//! Lists the nodes that placement avoids.

use pando_protocol::view::AvoidedNode;

use crate::state::cluster::Cluster;
use crate::state::text::millis;

/// The nodes that are up and get new children last, in order of name.
pub fn avoided_nodes(cluster: &Cluster) -> Vec<AvoidedNode> {
    let now = cluster.head.now;
    let up = cluster.nodes.iter().filter(|(_, node)| node.current.is_some());
    up.filter_map(|(name, node)| {
        let setbacks = &node.penalty_at(now)?.setbacks;
        Some(AvoidedNode::new(
            name.clone(),
            setbacks.why.clone(),
            millis(setbacks.penalty_left(now)),
        ))
    })
    .collect()
}
