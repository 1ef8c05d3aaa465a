//! Two processes with the name of one node: the second would take all new work from the first, which holds its children on.

use std::time::Duration;

use pando_protocol::session::SessionRequest;
use pando_supervision::cluster::Session;
use tokio::time::Instant;

use super::KeeperHandle;
use crate::control::Control;

/// Whether another process than the one that asks for a session holds one of the same node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rival {
    /// None that is alive.
    None,
    /// One did a moment ago: it may have died since.
    Perhaps,
    /// One renewed its lease after the other began to ask. In words, with what to do.
    Lives(String),
}

/// Looks at the leases of the sessions that `request` does not prove over. `since`: when this leadership was first asked by the
/// process that asks.
pub async fn of(control: &Control, keeper: &KeeperHandle, request: &SessionRequest, since: Instant) -> Rival {
    let cluster = control.cluster();
    let Some(node) = cluster.nodes.get(&request.node) else { return Rival::None };
    let may_live = |session: &Session| session.nonce != request.nonce && !session.silent && !session.leaving;
    let others = node.sessions.iter().filter(|(id, session)| may_live(session) && !request.proven_over.contains(id));
    let others: Vec<_> = others.map(|(id, _)| *id).collect();
    if others.is_empty() {
        return Rival::None;
    }
    let ages = keeper.ages().await;
    let renewed = others.into_iter().filter_map(|id| Some((*ages.get(&(request.node.clone(), id))?, id))).min();
    match renewed.filter(|(age, _)| *age < alive_within(keeper.lease)) {
        None => Rival::None,
        // A new leadership counts every lease from its own beginning, which is no word of anybody.
        Some((age, id)) if age + keeper.lease / 20 < since.elapsed() => Rival::Lives(format!(
            "another process runs as {} and renews session {id} ({}, pid {}): end one of the two, or give this one a name and a \
             certificate of its own",
            request.node, node.address, node.pid
        )),
        Some(_) => Rival::Perhaps,
    }
}

/// Who lives has renewed its lease within this: some four beats. An answer may wait for two rounds of Raft's heartbeats.
fn alive_within(lease: Duration) -> Duration {
    lease * 2 / 5
}
