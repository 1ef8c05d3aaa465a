//! Passes the beats of one runner to the lease task, which answers them after a proof of leadership.

use pando_protocol::ids::NodeName;
use pando_protocol::session::{LeaderWord, RunnerWord};
use tokio::sync::mpsc;

use super::lease_task::LeaseTaskHandle;
use crate::control::Control;

/// Serves the beats of `node` until its stream ends. This never waits for an answer, so a slow proof cannot delay later
/// beats.
pub async fn serve(
    node: NodeName,
    mut messages: mpsc::Receiver<RunnerWord>,
    outgoing: mpsc::Sender<LeaderWord>,
    control: Control,
    lease_task: LeaseTaskHandle,
) {
    while let Some(message) = messages.recv().await {
        forward_beat(&node, message, outgoing.clone(), &control, &lease_task);
    }
}

/// Passes one beat of `node` to the lease task, if this node leads. The answer goes to `outgoing`.
pub fn forward_beat(
    node: &NodeName,
    message: RunnerWord,
    outgoing: mpsc::Sender<LeaderWord>,
    control: &Control,
    lease_task: &LeaseTaskHandle,
) {
    if let RunnerWord::Beat { session, number, answered: _, answered_age } = message
        && control.leads()
    {
        lease_task.beat((node.clone(), session), number, answered_age, outgoing);
    }
}
