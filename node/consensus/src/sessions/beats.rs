//! Passes one node's beats, which are requests to renew its lease, to the lease task.
//! That task answers them once a majority has confirmed that this node still leads.

use pando_protocol::added::OLDEST_LIVE_RULES;
use pando_protocol::ids::NodeName;
use pando_protocol::session::{LeaderMessage, RunnerMessage};
use tokio::sync::mpsc;

use super::lease_task::LeaseTaskHandle;
use crate::control::Control;

/// Forwards the lease renewals (beats) of `node` to the lease task until the node's stream ends. It never waits for an
/// answer, so one slow renewal does not hold up later ones.
pub async fn serve(
    node: NodeName,
    mut messages: mpsc::Receiver<RunnerMessage>,
    outgoing: mpsc::Sender<LeaderMessage>,
    control: Control,
    lease_task: LeaseTaskHandle,
) {
    while let Some(message) = messages.recv().await {
        forward_beat(&node, message, outgoing.clone(), &control, &lease_task);
    }
}

/// Passes one lease renewal (beat) of `node` to the lease task, if this node leads. The answer goes to `outgoing`.
/// The lease of a node that is too old is not renewed, so its children move to other nodes.
pub fn forward_beat(
    node: &NodeName,
    message: RunnerMessage,
    outgoing: mpsc::Sender<LeaderMessage>,
    control: &Control,
    lease_task: &LeaseTaskHandle,
) {
    if let RunnerMessage::Beat {
        session,
        number,
        answered: _,
        answered_age,
    } = message
        && control.leads()
        && !control.builds.is_older(node, OLDEST_LIVE_RULES)
    {
        lease_task.beat((node.clone(), session), number, answered_age, outgoing);
    }
}
