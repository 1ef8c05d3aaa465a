//! Checks that no message is enqueued twice or lost, and that each dead letter has a valid cause.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::{NodeName, SessionId};
use pando_protocol::mail::{AttemptEnd, DeathKind};
use pando_supervision::Cluster;
use pando_supervision::mail::Mailbox;

use crate::chances;
use crate::clients::{MAILBOX, MAX_ATTEMPTS, MAX_NODE_LOSSES};
use crate::ground_truth::GroundTruth;
use crate::keys;
use crate::surroundings::violate;

/// What the states of a run have shown about the mailbox of the basic trees.
#[derive(Default)]
pub struct MailHistory {
    /// The number of each message, by its name.
    numbers: BTreeMap<String, u64>,
    /// The sessions that a message was delivered to, by its number.
    holders: BTreeMap<u64, BTreeSet<SessionId>>,
    /// The current sessions of the last state.
    sessions: BTreeMap<NodeName, SessionId>,
}

impl MailHistory {
    /// Reads a state that is new.
    pub fn check(&mut self, cluster: &Cluster, truth: &GroundTruth) {
        for (number, message) in basic_mailbox(cluster).flat_map(|mailbox| mailbox.messages.iter()) {
            let (name, number) = (name_in(message.content.payload.bytes()), number.to_owned());
            if self
                .numbers
                .insert(name.clone(), number)
                .is_some_and(|known| known != number)
            {
                violate("acknowledged writes stand", format!("{name} was enqueued twice"));
            }
        }
        basic_mailbox(cluster).for_each(|mailbox| keys::check(mailbox, &self.numbers));
        for (id, session) in cluster.nodes.values().flat_map(|node| &node.sessions) {
            for delivery in session
                .deliveries
                .values()
                .filter(|one| one.mailbox.as_str() == MAILBOX)
            {
                self.holders.entry(delivery.message).or_default().insert(*id);
            }
        }
        self.note_instant_losses(cluster);
        for (name, kind) in dead_letters(cluster) {
            let crashes = truth.poisonings.get(&name).copied().unwrap_or(0);
            let holders = self
                .numbers
                .get(&name)
                .and_then(|number| self.holders.get(number))
                .into_iter()
                .flatten();
            let losses = holders
                .filter(|id| cluster.nodes.values().all(|node| node.current != Some(**id)))
                .count();
            let is_allowed = match kind {
                DeathKind::Attempts => crashes >= MAX_ATTEMPTS,
                DeathKind::NodeLosses => losses >= MAX_NODE_LOSSES as usize,
                _ => false,
            };
            chances::note("messages die only by the rule");
            if !is_allowed {
                let details = format!("{name} died of {kind:?} after {crashes} crashes and {losses} node losses");
                violate("messages die only by the rule", details);
            }
        }
    }

    /// One entry can deliver a message and end the session that gets it. Only the message's last attempt shows that.
    fn note_instant_losses(&mut self, cluster: &Cluster) {
        let current = cluster
            .nodes
            .iter()
            .filter_map(|(name, node)| Some((name.clone(), node.current?)));
        let mut ended = std::mem::replace(&mut self.sessions, current.collect());
        ended.retain(|name, id| self.sessions.get(name) != Some(id));
        for (number, message) in basic_mailbox(cluster).flat_map(|mailbox| mailbox.messages.iter()) {
            let last = message
                .failure_record
                .as_ref()
                .and_then(|record| record.attempts.last());
            if let Some(attempt) = last
                && attempt.how == AttemptEnd::NodeLost
                && attempt.began == attempt.ended
                && let Some(id) = ended.get(&attempt.node)
            {
                self.holders.entry(number.to_owned()).or_default().insert(*id);
            }
        }
    }
}

/// Checks a cluster whose mailbox is empty: each acknowledged message was handled, or is a dead letter.
pub fn no_message_is_lost(cluster: &Cluster, truth: &GroundTruth) {
    if !truth.acknowledged.is_empty() {
        chances::note("acknowledged writes stand");
    }
    let dead: BTreeSet<String> = dead_letters(cluster).map(|(name, _)| name).collect();
    if let Some(lost) = truth
        .acknowledged
        .iter()
        .find(|name| !truth.handled.contains(*name) && !dead.contains(*name))
    {
        violate("acknowledged writes stand", format!("the message {lost} is gone"));
    }
    keys::no_state_is_lost(cluster, truth);
}

/// The mailbox of the basic trees, once it exists.
pub fn basic_mailbox(cluster: &Cluster) -> impl Iterator<Item = &Mailbox> {
    cluster.mailbox(&MAILBOX.parse().expect("a path")).into_iter()
}

/// The name and the cause of each dead letter.
fn dead_letters(cluster: &Cluster) -> impl Iterator<Item = (String, DeathKind)> {
    let letters = basic_mailbox(cluster).flat_map(|mailbox| mailbox.dead.values());
    letters.map(|letter| (name_in(letter.content.payload.bytes()), letter.kind))
}

/// The name of a message.
pub fn name_in(payload: &[u8]) -> String {
    payload
        .iter()
        .take_while(|byte| **byte != b' ')
        .map(|byte| char::from(*byte))
        .collect()
}
