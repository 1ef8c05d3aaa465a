//! Detects two processes that run under the name of one node.
//! If both got sessions, the second would get all new work, while the first kept its children running.

use std::time::Duration;

use pando_protocol::handover::HANDOVER_LEASE;
use pando_protocol::session::SessionRequest;
use pando_supervision::cluster::Session;
use tokio::time::Instant;

use super::LeaseTaskHandle;
use crate::control::Control;

/// Whether a node that requests a session is already running as a second process under the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Duplicate {
    /// No other live process holds a session.
    None,
    /// Another process under this node's name held a lease a moment ago, but it may have died since.
    Perhaps,
    /// Another process under this node's name has renewed its lease since the request for a session first arrived, so
    /// it is alive. The text tells the operator what to do.
    Lives(String),
}

/// Looks for another live process under the name of the node that sends `request`. It checks whether any other session
/// of that node is still being renewed, and skips those that a request from the same address lists as ended. `since`
/// is the time at which this leader first received the request, which the node repeats.
pub async fn of(
    control: &Control,
    lease_task: &LeaseTaskHandle,
    request: &SessionRequest,
    since: Instant,
) -> Duplicate {
    let cluster = control.cluster();
    let Some(node) = cluster.nodes.get(&request.node) else {
        return Duplicate::None;
    };
    let may_live = |session: &Session| session.nonce != request.nonce && !session.silent && !session.leaving;
    // A clone of a machine takes itself for that machine after a reboot, and so lists the original's session as ended.
    let ended: &[_] = if request.address == node.address {
        &request.proven_over
    } else {
        &[]
    };
    let others = node
        .sessions
        .iter()
        .filter(|(id, session)| may_live(session) && !ended.contains(id));
    let others: Vec<_> = others.map(|(id, _)| *id).collect();
    if others.is_empty() {
        return Duplicate::None;
    }
    // A grant would end a listed session at once, although its children may run until its lease ends.
    let lists_other = others.iter().any(|id| request.proven_over.contains(id));
    let ages = lease_task.ages().await;
    let renewed = others
        .into_iter()
        .filter_map(|id| Some((*ages.get(&(request.node.clone(), id))?, id)))
        .min();
    // A node that was cut off while it extended its lease for a handover has not got that lease, and need not wait for it.
    let is_same_process = request.address == node.address && request.pid == node.pid;
    let lease_of = |id| match node.sessions[&id].lease {
        HANDOVER_LEASE if is_same_process => lease_task.lease,
        stored => lease_task.lease.max(stored),
    };
    let Some((_, id)) = renewed.filter(|(age, id)| *age < alive_within(lease_of(*id))) else {
        return if lists_other {
            Duplicate::Perhaps
        } else {
            Duplicate::None
        };
    };
    // A fresh lease does not show that the other process lives, because the leader also extends leases by itself after
    // an election or a stall. So check when that process last asked for a renewal (a beat).
    let last_beat = lease_task.last_beat((request.node.clone(), id)).await;
    if last_beat.is_none_or(|beat| beat <= since + lease_task.lease / 20) {
        return Duplicate::Perhaps;
    }
    Duplicate::Lives(format!(
        "another process runs as {} and renews session {id} ({}, pid {}): end one of the two, or give this one a name \
         and a certificate of its own",
        request.node, node.address, node.pid
    ))
}

/// If a lease was not renewed for this long, its holder is not treated as a live second process. The time is 40 % of a
/// lease, in which a live node sends about four renewal requests. It is that long because each renewal may have to wait
/// for two rounds of Raft heartbeats.
fn alive_within(lease: Duration) -> Duration {
    lease * 2 / 5
}
