//! Connects the guard with the network: whom it tells of the node's death, and for how long it tries.

use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use pando_node_guard::messages::{Configuration, VoterAddress};
use pando_node_guard::{LONGEST_OBITUARY, OBITUARY_LIMIT};
use pando_node_host::directory::Directory;
use pando_node_host::transport::Affiliation;
use pando_node_runner::children::ChildProcesses;
use pando_node_runner::{ChildOrder, Processes, RunnerError};
use pando_protocol::ids::{ClusterId, NodeName};

use crate::config::{Config, Times};
use crate::host::Host;

/// Tells the guard of each change of the voters and of the cluster id.
pub(super) async fn keep_guard_updated(
    children: ChildProcesses,
    own: NodeName,
    directory: Directory,
    affiliation: Affiliation,
) {
    let (mut known, mut handshake) = (directory.watch(), affiliation.watch());
    loop {
        let cluster = affiliation.id();
        children.order(ChildOrder::SetVoters(obituary_recipients(&own, &directory, cluster)));
        tokio::select! {
            biased;
            changed = known.changed() => if changed.is_err() { return },
            _ = handshake.wait_for(|handshake| handshake.cluster != cluster) => {}
        }
    }
}

/// A dead guard cannot tell that nothing is left of what it ran; the node does, where it knows.
pub(super) async fn report_loss(
    host: &dyn Host,
    config: &Config,
    directory: &Directory,
    cluster: Option<ClusterId>,
    error: &anyhow::Error,
) {
    let Some(lost) = error.downcast_ref::<RunnerError>() else { return };
    let configuration = Configuration {
        node: config.name.clone(),
        identity: config.identity.as_os_str().as_bytes().to_vec(),
        voters: obituary_recipients(&config.name, directory, cluster),
        obituary_limit: obituary_limit(&config.times),
    };
    host.report_loss(configuration, lost.known_over().to_vec()).await;
}

/// The dead node may have led, and the first election may find no winner: a report outlasts two of them.
pub(super) fn obituary_limit(times: &Times) -> Duration {
    (times.election_max * 2).clamp(OBITUARY_LIMIT, LONGEST_OBITUARY)
}

/// A dead node's own control plane is dead too: the others are asked first.
pub(super) fn obituary_recipients(
    own: &NodeName,
    directory: &Directory,
    cluster: Option<ClusterId>,
) -> Vec<VoterAddress> {
    let (own, others): (Vec<_>, Vec<_>) = directory.voters().into_iter().partition(|(name, _)| name == own);
    others.into_iter().chain(own).map(|(name, address)| VoterAddress { name, address, cluster }).collect()
}
