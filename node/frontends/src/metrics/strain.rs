//! Exports the metrics for lost leases and for the memory of a node.

use pando_node_runner::lease::loss::LeaseLoss;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

use super::Here;

pub(super) fn of_strain(registry: &mut Registry, here: &Here) {
    let losses = Family::<[(&str, &str); 1], Counter>::default();
    // Each reason starts at zero, or an alert would not see its first rise.
    for reason in LeaseLoss::ALL {
        let count = here.presence.losses.get(&reason).copied().unwrap_or_default();
        losses.get_or_create(&[("reason", reason.as_str())]).inc_by(count);
    }
    registry.register(
        "lease_losses",
        "Leases that this node process lost while it ran, by reason",
        losses,
    );

    let memory = here.memory.reading();
    for (name, help, bytes) in [
        (
            "memory_limit",
            "Memory that the tightest of its limits leaves to this node process",
            memory.usable,
        ),
        (
            "memory_used",
            "Memory that this node process uses, without its program",
            memory.used,
        ),
    ] {
        let gauge: Gauge = Gauge::default();
        gauge.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        registry.register_with_unit(name, help, Unit::Bytes, gauge);
    }
}
