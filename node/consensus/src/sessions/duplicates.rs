//! Detects two processes that run under the name of one node. If both got sessions, the second would get all new work,
//! while the first kept its children running.

use std::time::Duration;

use pando_protocol::session::SessionRequest;
use pando_supervision::cluster::Session;
use tokio::time::Instant;

use super::LeaseTaskHandle;
use crate::control::Control;

/// Whether another process holds a session of the node that asks for one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Duplicate {
    /// No other live process holds a session.
    None,
    /// Another process held a session a moment ago, but it may have died since.
    Perhaps,
    /// Another process has sent a beat after the request first arrived. The text tells the operator what to do.
    Lives(String),
}

/// Looks for another live process under the name of the requesting node. This checks the leases of the node's other
/// sessions, except those that `request` proves to be over. `since` is the time at which this leader first received the
/// nonce of the request.
pub async fn of(
    control: &Control,
    lease_task: &LeaseTaskHandle,
    request: &SessionRequest,
    since: Instant,
) -> Duplicate {
    let cluster = control.cluster();
    let Some(node) = cluster.nodes.get(&request.node) else { return Duplicate::None };
    let may_live = |session: &Session| session.nonce != request.nonce && !session.silent && !session.leaving;
    let others = node.sessions.iter().filter(|(id, session)| may_live(session) && !request.proven_over.contains(id));
    let others: Vec<_> = others.map(|(id, _)| *id).collect();
    if others.is_empty() {
        return Duplicate::None;
    }
    let ages = lease_task.ages().await;
    let renewed = others.into_iter().filter_map(|id| Some((*ages.get(&(request.node.clone(), id))?, id))).min();
    let Some((_, id)) = renewed.filter(|(age, _)| *age < alive_within(lease_task.lease)) else {
        return Duplicate::None;
    };
    // The leader also renews leases by itself, after an election or a stall. Only a beat proves that a process lives.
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

/// A living runner has renewed its lease within this time, which is about four beats. An answer may have to wait for
/// two rounds of Raft heartbeats.
fn alive_within(lease: Duration) -> Duration {
    lease * 2 / 5
}
