//! Reports the troubles that a node sees without asking another one.

use std::time::Duration;

use pando_node_host::disk::Disk;
use pando_node_host::transport::{ClusterIdCheck, Credentials};
use pando_protocol::ids::NodeName;

use super::{TroubleKind, Troubles};

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How long this node must have reached a voter only through another voter before it reports a broken link. When a
/// voter restarts, the indirect route may work a moment before the direct one, and that is no fault.
const BRIEF_DETOUR: Duration = Duration::from_secs(3);

/// Checks every second for a slow or full disk, for voters that are reachable only through another voter, for an expiring
/// certificate and for nodes of another cluster. It records the findings in `troubles`, and never returns.
pub async fn check(own: NodeName, disk: Disk, credentials: Credentials, ids: ClusterIdCheck, troubles: Troubles) {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        super::disk::check(&own, &disk, &troubles);
        let detours = troubles.detours.older_than(BRIEF_DETOUR);
        let ways: Vec<_> = detours
            .iter()
            .map(|(voter, via)| format!("{voter} only through {via}"))
            .collect();
        let broken = (!ways.is_empty()).then(|| (own.clone(), format!("{own} reaches {}", ways.join(", and "))));
        troubles.set(TroubleKind::BrokenLink, broken);
        let expiry = super::certificates::expiry(&credentials.now());
        troubles.set_detailed(TroubleKind::CertificateExpires, expiry);
        troubles.set(TroubleKind::ForeignNode, ids.foreign_nodes());
    }
}
