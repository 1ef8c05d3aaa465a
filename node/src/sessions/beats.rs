//! One runner's beats: each goes to the keeper, which answers once a proof of leadership covers it.

use pando_protocol::ids::NodeName;
use pando_protocol::session::{LeaderWord, RunnerWord};
use tokio::sync::mpsc;

use super::keeper::KeeperHandle;
use crate::control::Control;

/// Attends to the beats of `node` until its stream ends. Never waits for anything but the next one.
pub async fn attend(
    node: NodeName,
    mut words: mpsc::Receiver<RunnerWord>,
    say: mpsc::Sender<LeaderWord>,
    control: Control,
    keeper: KeeperHandle,
) {
    while let Some(word) = words.recv().await {
        take_beat(&node, word, say.clone(), &control, &keeper);
    }
}

/// Passes one beat of `node` to the keeper, if this node leads. The answer goes to `say`.
pub fn take_beat(
    node: &NodeName,
    word: RunnerWord,
    say: mpsc::Sender<LeaderWord>,
    control: &Control,
    keeper: &KeeperHandle,
) {
    if let RunnerWord::Beat { session, number, answered: _, answered_age } = word
        && control.leads()
    {
        keeper.beat((node.clone(), session), number, answered_age, say);
    }
}
