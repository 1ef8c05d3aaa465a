//! Configures the guard's obituary: the voters that get it, and how long the guard tries to send it.

use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use pando_node_guard::messages::{Configuration, VoterAddress};
use pando_node_guard::{LONGEST_OBITUARY, OBITUARY_LIMIT};
use pando_node_host::directory::Directory;
use pando_node_host::transport::ClusterIdCheck;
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
    cluster_id_check: ClusterIdCheck,
) {
    let mut known = directory.watch();
    let mut handshake = cluster_id_check.watch();
    loop {
        let cluster = cluster_id_check.id();
        children.order(ChildOrder::SetVoters(obituary_recipients(&own, &directory, cluster)));
        tokio::select! {
            biased;
            changed = known.changed() => if changed.is_err() { return },
            _ = handshake.wait_for(|handshake| handshake.cluster != cluster) => {}
        }
    }
}

/// If the guard has died, the node itself reports the sessions whose processes it knows to be gone.
pub(super) async fn report_loss(
    host: &dyn Host,
    config: &Config,
    directory: &Directory,
    cluster: Option<ClusterId>,
    error: &anyhow::Error,
) {
    let Some(lost) = error.downcast_ref::<RunnerError>() else {
        return;
    };
    let configuration = Configuration {
        node: config.name.clone(),
        identity: config.identity.as_os_str().as_bytes().to_vec(),
        voters: obituary_recipients(&config.name, directory, cluster),
        obituary_limit: obituary_limit(&config.times),
    };
    host.report_loss(configuration, lost.known_over().to_vec()).await;
}

/// The time for which the guard tries to send an obituary. It covers two elections, because the dead node may have been
/// the leader, and the first election may fail.
pub(super) fn obituary_limit(times: &Times) -> Duration {
    (times.election_max * 2).clamp(OBITUARY_LIMIT, LONGEST_OBITUARY)
}

/// The voters that get an obituary. The other voters come first, because a dead node's own control plane is dead too.
pub(super) fn obituary_recipients(
    own: &NodeName,
    directory: &Directory,
    cluster: Option<ClusterId>,
) -> Vec<VoterAddress> {
    let (own, others): (Vec<_>, Vec<_>) = directory.voters().into_iter().partition(|(name, _)| name == own);
    others
        .into_iter()
        .chain(own)
        .map(|(name, address)| VoterAddress { name, address, cluster })
        .collect()
}
