//! The metric for the troubles that a node knows of.

use pando_node_consensus::troubles::TroubleKind;
use pando_protocol::ids::NodeName;
use pando_protocol::trouble::Trouble;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

pub(super) fn of_troubles(registry: &mut Registry, own: &NodeName, troubles: &[Trouble]) {
    let family = Family::<[(&str, String); 2], Gauge>::default();
    let set = |kind: TroubleKind, node: &NodeName, value| {
        family.get_or_create(&[("kind", kind.as_str().into()), ("node", node.to_string())]).set(value);
    };
    TroubleKind::ALL.into_iter().for_each(|kind| set(kind, own, 0));
    for trouble in troubles {
        TroubleKind::of(trouble).into_iter().for_each(|kind| set(kind, &trouble.node, 1));
    }
    registry.register("trouble", "1 while a node has a trouble of this kind. `pando status` describes it", family);
}
