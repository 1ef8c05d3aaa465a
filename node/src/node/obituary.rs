//! Connects the guard with the network: whom it tells of the node's death, for how long it tries, and how it sends.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use pando_protocol::client::identity::Identity;
use pando_protocol::ids::{ClusterId, NodeName};
use pando_protocol::session::ObituaryReply;
use tokio_util::sync::CancellationToken;

use crate::config::{Config, Times};
use crate::directory::Directory;
use crate::guard::words::{Configuration, VoterAddress};
use crate::guard::{LONGEST_OBITUARY, OBITUARY_LIMIT, ObituaryContext, deliver};
use crate::runner::children::ChildProcesses;
use crate::runner::{ChildOrder, Processes, RunnerError};
use crate::threads::Pool;
use crate::transport::{self, Affiliation};

/// Tells the guard of each change of the voters and of the cluster id, until `stop`.
pub(super) async fn tell_guard(
    children: ChildProcesses,
    own: NodeName,
    directory: Directory,
    affiliation: Affiliation,
    stop: CancellationToken,
) {
    let (mut known, mut card) = (directory.watch(), affiliation.watch());
    loop {
        let cluster = affiliation.id();
        children.order(ChildOrder::SetVoters(voters_to_tell(&own, &directory, cluster)));
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = known.changed() => if changed.is_err() { return },
            _ = card.wait_for(|card| card.cluster != cluster) => {}
        }
    }
}

/// A dead guard cannot tell that nothing is left of what it ran; the node does, where it knows.
pub(super) async fn report_loss(
    config: &Config,
    directory: &Directory,
    cluster: Option<ClusterId>,
    error: &anyhow::Error,
) {
    let Some(lost) = error.downcast_ref::<RunnerError>() else { return };
    let configuration = Configuration {
        node: config.name.clone(),
        identity: config.identity.as_os_str().as_bytes().to_vec(),
        voters: voters_to_tell(&config.name, directory, cluster),
        obituary_limit: obituary_limit(&config.times),
    };
    for session in lost.known_over().to_vec() {
        let configuration = configuration.clone();
        let told =
            Pool::Work.blocking(move || deliver(&configuration, session, "its guard was lost", &mut report_death));
        match told.await {
            Ok(reply) => {
                tracing::info!(%session, ?reply, "told the cluster that no process of this session is left");
            }
            Err(why) => {
                tracing::warn!(%session, why, "could not tell the cluster that no process of this session is left");
            }
        }
    }
}

/// The dead node may have led, and the first election may find no winner: a report outlasts two of them.
pub(super) fn obituary_limit(times: &Times) -> Duration {
    (times.election_max * 2).clamp(OBITUARY_LIMIT, LONGEST_OBITUARY)
}

/// Tells a voter that everything which ran under a session is gone. Blocking, without a runtime: the guard calls it too.
///
/// # Errors
/// What kept the reply from coming.
#[expect(clippy::disallowed_methods, reason = "after all children are gone")]
pub fn report_death(context: &ObituaryContext<'_>) -> io::Result<ObituaryReply> {
    let identity = Identity::load(context.identity).map_err(io::Error::other)?;
    let voter = context.voter;
    transport::obituary::send(&identity, voter.cluster, &voter.address, &voter.name, context.obituary, context.limit)
}

/// A dead node's own control plane is dead too: the others are asked first.
pub(super) fn voters_to_tell(own: &NodeName, directory: &Directory, cluster: Option<ClusterId>) -> Vec<VoterAddress> {
    let (own, others): (Vec<_>, Vec<_>) = directory.voters().into_iter().partition(|(name, _)| name == own);
    others.into_iter().chain(own).map(|(name, address)| VoterAddress { name, address, cluster }).collect()
}
