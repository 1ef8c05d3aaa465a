//! Exports the metrics for children that are suspected of killing nodes. The labels carry the evidence into the alert.

use pando_protocol::ids::NodeName;
use pando_supervision::Cluster;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfSuspect {
    path: String,
    verdict: &'static str,
    nodes: String,
}

pub(super) fn of_suspects(registry: &mut Registry, cluster: &Cluster) {
    let losses = Family::<OfSuspect, Gauge>::default();
    for (path, member) in &cluster.members {
        let (verdict, evidence) = match (member.conviction(), cluster.suspicion(path)) {
            (Some(evidence), _) => ("quarantined", evidence),
            (None, Some(evidence)) => ("suspected", evidence),
            (None, None) => continue,
        };
        let nodes = evidence
            .nodes()
            .into_iter()
            .map(NodeName::as_str)
            .collect::<Vec<_>>()
            .join(",");
        losses
            .get_or_create(&OfSuspect {
                path: path.to_string(),
                verdict,
                nodes,
            })
            .set(evidence.runs.len() as i64);
    }
    let help = "Node losses in a row under a child that is suspected of them, or quarantined for them";
    registry.register("child_node_losses", help, losses);
}
