//! Before version 7: handles the loss of a node whose workers hold messages.
//!
//! The log does not say which messages a worker had started, so the loss counts for every message that the worker may
//! have reached. When one more loss would bring a message to `max_node_losses`, it runs alone on a node. If that node
//! is lost too, the message becomes a dead letter.

use std::collections::BTreeMap;

use pando_protocol::ids::{NodeName, SessionId};
use pando_protocol::mail::{AttemptEnd, DeathKind};

use crate::mail::context::Mail;
use crate::mail::node_losses::UNREPORTED;
use crate::mail::{Delivery, Payer};
use crate::versions::STRICT_NODE_LOSSES;

impl Mail<'_> {
    /// Takes back the messages that the workers of a lost session held, and counts the node loss against them.
    pub(in crate::mail) fn legacy_mail_lost(&mut self, node: &NodeName, session: SessionId, how: &str) {
        let Some(session) = self.cluster.session_mut(node, session) else {
            return;
        };
        let deliveries: Vec<(u64, Delivery)> = std::mem::take(&mut session.deliveries).into_iter().collect();
        let before: Vec<u32> = deliveries.iter().map(|(_, held)| self.losses_of(held)).collect();
        let most = before.iter().copied().max().unwrap_or_default();
        let is_one = before.iter().filter(|losses| **losses == most).count() == 1;
        let is_strict = self.cluster.follows(STRICT_NODE_LOSSES);
        let mut positions = BTreeMap::new();
        for ((delivery, held), before) in deliveries.iter().zip(before) {
            let Delivery {
                mailbox: at,
                message: number,
                worker,
                ..
            } = held;
            self.mail_changed(at);
            let was_tried = self.end_trial(at, *number);
            let position = *positions
                .entry(worker)
                .and_modify(|position| *position += 1)
                .or_insert(0);
            let spec = &self.mailbox(at).spec;
            let counts = !is_strict || position < spec.prefetch.saturating_add(UNREPORTED);
            let losses = before + u32::from(counts);
            let is_fatal = match is_strict {
                true => losses >= spec.max_node_losses && (was_tried || deliveries.len() == 1),
                false => losses > spec.max_node_losses && was_tried && is_one && before == most,
            };
            self.mailbox(at).worker(worker, |worker| {
                if let Some(run) = &mut worker.run {
                    run.held.remove(delivery);
                }
            });
            let why = format!("node {node} was lost: {how}");
            let attempt = self.attempt(held, node, AttemptEnd::NodeLost, &why, Payer::NodeLoss);
            self.note_attempt(at, *number, attempt);

            self.mailbox(at).failure_record(*number, |failure_record| {
                failure_record.accused = true;
                failure_record.node_losses = losses;
            });
            if is_fatal {
                let why = match losses {
                    1 => "a node was lost while it held only this message".into(),
                    _ => {
                        format!("{losses} nodes were lost while they held it, the last while it was tried alone there")
                    }
                };
                self.die(at, *number, DeathKind::NodeLosses, why);
            } else {
                self.put_back(at, *number, false);
            }
        }
    }

    fn losses_of(&self, held: &Delivery) -> u32 {
        let message = self
            .cluster
            .mailbox(&held.mailbox)
            .and_then(|mailbox| mailbox.messages.get(held.message));
        message
            .and_then(|message| message.failure_record.as_ref())
            .map_or(0, |failure_record| failure_record.node_losses)
    }
}
