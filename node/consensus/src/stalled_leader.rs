//! Hands over leadership if this leader cannot commit, but the other voters could do so without it.
//!
//! Heartbeats need no disk, so Raft keeps a leader that reaches a majority, even if a part of that majority cannot
//! write. For example, the leader's own disk hangs, and its link to one of two followers breaks.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_protocol::ids::NodeName;
use pando_protocol::view::{MemberRole, MemberRow};

use crate::control::Control;
use crate::sessions::LeaseTaskHandle;
use crate::troubles::{TroubleKind, Troubles};

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The log counts as stalled only after a longer time. So a voter whose death has caused that has no such beat.
const RECENT_BEAT: Duration = Duration::from_secs(1);

/// Runs on each voter, and never returns.
pub async fn watch(control: Control, leases: LeaseTaskHandle, troubles: Troubles) {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        if !control.leads() || !nodes_with(&troubles, TroubleKind::LogStalled).contains(&control.own) {
            continue;
        }
        let mut voters = control.members().await;
        voters.retain(|member| member.role == MemberRole::Voter);
        let slow = nodes_with(&troubles, TroubleKind::SlowDisk);
        let mut working = Vec::new();
        for voter in voters.iter().filter(|voter| voter.name != control.own && !slow.contains(&voter.name)) {
            if voter.answers == Some(true) || renews_its_lease(&control, &leases, &voter.name).await {
                working.push(voter);
            }
        }
        if let Some(successor) = successor(&working, voters.len()) {
            tracing::warn!(%successor, "this node hands over leadership, because only the other voters can commit");
            // A node whose disk hangs never learns the result. If it still leads, the next check tries again.
            _ = control.transfer(Some(successor.clone())).await;
        }
    }
}

fn nodes_with(troubles: &Troubles, kind: TroubleKind) -> BTreeSet<NodeName> {
    let of_kind = troubles.all().into_iter().filter(|trouble| TroubleKind::of(trouble) == Some(kind));
    of_kind.map(|trouble| trouble.node).collect()
}

/// Whether a node has sent a beat within [`RECENT_BEAT`]. Beats also arrive through other voters.
async fn renews_its_lease(control: &Control, leases: &LeaseTaskHandle, node: &NodeName) -> bool {
    let Some(session) = control.cluster().nodes.get(node).and_then(|node| node.current) else { return false };
    leases.last_beat((node.clone(), session)).await.is_some_and(|beat| beat.elapsed() < RECENT_BEAT)
}

/// Chooses among the `working` voters, which run and report no slow disk. They must be a majority, because a failed
/// election would cost all leases. A new leader also helps only if this one cannot reach one of them.
fn successor<'v>(working: &[&'v MemberRow], votes: usize) -> Option<&'v NodeName> {
    if working.len() * 2 <= votes || working.iter().all(|voter| voter.answers == Some(true)) {
        return None;
    }
    let reached = working.iter().filter(|voter| voter.answers == Some(true) && voter.lag.is_some());
    reached.min_by_key(|voter| voter.lag).map(|voter| &voter.name)
}
