//! The loss of a node: all messages that were held there are accused, since nobody knows which were started.
//! See `docs/failed-messages.md`.
//!
//! ```text
//!   fewer losses than max_node_losses ──► delivered as ever, but never ahead
//!   as many                           ──► tried alone on a node ── done ──► acquitted
//!                                                               └─ the node is lost, too ──► a dead letter
//! ```
//!
//! The log cannot tell what a worker had started: what it settled last may have been lost with its node, so that it was further on
//! than its prefetch says. So all are accused, which costs them nothing but being delivered ahead. Of those that are accused again
//! each worker held no more than its prefetch, and these are the few that are tried alone. So a message that ends every node it
//! is on ends one node more than `max_node_losses`, or a few where others like it were about; and one that only was there when
//! nodes were lost dies of that only where its trial itself was hit.

use std::collections::BTreeSet;

use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::mail::{AttemptEnd, DeathKind};

use super::context::Mail;
use super::{Delivery, Payer};

impl Mail<'_> {
    /// A session is over without its node's word: whatever was held under it is accused of that. One that was tried alone there is
    /// set aside, unless a message of another mailbox is accused of as much.
    pub fn mail_lost(&mut self, node: &NodeName, session: SessionId, how: &str) {
        let Some(session) = self.cluster.session_mut(node, session) else { return };
        let deliveries: Vec<(u64, Delivery)> = std::mem::take(&mut session.deliveries).into_iter().collect();
        let before: Vec<u32> = deliveries.iter().map(|(_, held)| self.losses_of(held)).collect();
        let most = before.iter().copied().max().unwrap_or_default();
        let is_one = before.iter().filter(|losses| **losses == most).count() == 1;
        for ((delivery, held), before) in deliveries.iter().zip(before) {
            let Delivery { mailbox: at, message: number, worker, .. } = held;
            self.mail_changed(at);
            let was_tried = self.end_trial(at, *number);
            let is_allowed = before < self.mailbox(at).spec.max_node_losses; // It may be more by now.
            self.mailbox(at).worker(worker, |worker| {
                if let Some(run) = &mut worker.run {
                    run.held.remove(delivery);
                }
            });
            let why = format!("node {node} was lost: {how}");
            let attempt = self.attempt(held, node, AttemptEnd::NodeLost, &why, Payer::NodeLoss);
            self.note_attempt(at, *number, attempt);
            let losses = before + 1;
            self.mailbox(at).trouble(*number, |trouble| {
                trouble.accused = true;
                trouble.node_losses = losses;
            });
            if was_tried && !is_allowed && is_one && before == most {
                self.absolve(at, *number, super::crashes::Finding::Unknown);
                let why =
                    format!("{losses} nodes were lost while they held it, the last while it was tried alone there");
                self.die(at, *number, DeathKind::NodeLosses, why);
            } else {
                self.put_back(at, *number, false);
            }
        }
    }

    /// A message leaves its worker. Whether it was tried alone on its node; then other mailboxes may have waited for that.
    pub(super) fn end_trial(&mut self, at: &Path, number: u64) -> bool {
        let was_tried = self.cluster.mailbox(at).is_some_and(|mailbox| mailbox.risky.contains_key(&number));
        if was_tried {
            let waits =
                |path: &&Path| self.cluster.mailbox(path).is_some_and(|mailbox| !mailbox.queues.risky.is_empty());
            let waiting: Vec<Path> = self.cluster.index.trials.iter().filter(waits).cloned().collect();
            waiting.iter().for_each(|path| self.mail_changed(path));
        }
        was_tried
    }

    /// Nodes on which other mailboxes try a message alone: two at a time on one node would not tell which of them did it.
    pub(super) fn tried_elsewhere(&self, at: &Path) -> BTreeSet<NodeName> {
        if self.cluster.mailbox(at).is_none_or(|mailbox| mailbox.queues.risky.is_empty()) {
            return BTreeSet::new();
        }
        let others = self.cluster.index.trials.iter().filter(|path| *path != at);
        others
            .filter_map(|path| self.cluster.mailbox(path))
            .flat_map(|mailbox| mailbox.risky.values())
            .cloned()
            .collect()
    }

    fn losses_of(&self, held: &Delivery) -> u32 {
        let message = self.cluster.mailbox(&held.mailbox).and_then(|mailbox| mailbox.messages.get(held.message));
        message.and_then(|message| message.trouble.as_ref()).map_or(0, |trouble| trouble.node_losses)
    }
}
