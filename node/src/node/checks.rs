//! Starts the checks that find the troubles of a node.

use std::time::Duration;

use futures_util::future::BoxFuture;
use pando_node_consensus::control::Control;
use pando_node_consensus::troubles::{TroubleKind, Troubles, clocks, local, ports, reporting};
use pando_node_host::deadline::until_stopped;
use pando_node_runner::RunnerHandle;
use pando_protocol::human;
use pando_protocol::ids::NodeName;

use crate::resources::Resources;

/// Runs the checks of a node, and reports what they find, until the node stops. An agent has no `control`.
pub fn watch(resources: &Resources, control: Option<Control>, runner: RunnerHandle) -> BoxFuture<'static, ()> {
    let Resources {
        config,
        disk,
        troubles,
        peers,
        directory,
        tuning,
        stop,
        ..
    } = resources;
    let own = &config.name;
    let routes = directory.routes();
    let is_used = move |node: &NodeName| routes.borrow().node(node).is_some();
    let lease = check_lease(own.clone(), runner.clone(), config.times.lease, troubles.clone());
    // Voters refuse the questions of a node that has not joined yet.
    let is_member = directory.knows(own);
    let has_joined = move || is_member || runner.presence().session.is_some();
    let all = futures_util::future::join5(
        lease,
        local::check(
            own.clone(),
            disk.clone(),
            resources.credentials.clone(),
            peers.cluster_id_check().clone(),
            troubles.clone(),
        ),
        clocks::compare(
            own.clone(),
            control.clone(),
            has_joined,
            troubles.clone(),
            peers.clone(),
            directory.clone(),
        ),
        ports::check(
            own.clone(),
            control,
            is_used,
            troubles.clone(),
            peers.clone(),
            tuning.dial,
        ),
        reporting::report(own.clone(), troubles.clone(), peers.clone(), directory.clone()),
    );
    until_stopped(stop, all)
}

/// Reports a lease that has almost run out within the last minute. An election can rightly take half of a lease.
async fn check_lease(own: NodeName, runner: RunnerHandle, lease: Duration, troubles: Troubles) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let presence = runner.presence();
        let lease = presence.lease.unwrap_or(lease);
        let late = presence
            .lease_age
            .filter(|age| *age > lease * 7 / 10)
            .map(human::duration);
        let message = |age| {
            format!(
                "{own} has waited {age} for the renewal of its lease of {}",
                human::duration(lease)
            )
        };
        troubles.set(TroubleKind::LeaseLate, late.map(|age| (own.clone(), message(age))));
    }
}
