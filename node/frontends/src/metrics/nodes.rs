//! Exports metrics that say which nodes are up.

use std::collections::BTreeSet;

use pando_node_consensus::control::{Control, members_of};
use pando_protocol::ids::NodeName;
use pando_supervision::Cluster;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfRole {
    node: String,
    role: &'static str,
}

pub(super) fn of_nodes(registry: &mut Registry, cluster: &Cluster, control: &Control) {
    let stored = control.published.borrow().membership.clone();
    let members = members_of(&stored).into_iter().flat_map(|members| members.members);
    let voters: BTreeSet<NodeName> = members
        .filter(|member| member.votes)
        .map(|member| member.name)
        .collect();
    let up = Family::<OfRole, Gauge>::default();
    // A voter counts even if it has never had a session.
    for name in cluster.nodes.keys().chain(&voters) {
        let role = if voters.contains(name) { "voter" } else { "agent" };
        let has_session = cluster.nodes.get(name).is_some_and(|node| node.current.is_some());
        up.get_or_create(&OfRole {
            node: name.to_string(),
            role,
        })
        .set(i64::from(has_session));
    }
    registry.register(
        "node_up",
        "1 for a node that holds a session, and 0 for one that is down and not removed",
        up,
    );
}
