//! Sends the deliveries for the workers of one runner, in order and as fast as the runner takes them.
//!
//! The runner reports the last delivery that it has. A new stream continues there, whichever node leads.
//! If the unsettled messages fill the window of the runner, further ones wait here.

use std::time::Duration;

use pando_protocol::added::KEYS;
use pando_protocol::ids::{NodeName, SessionId};
use pando_protocol::keyed::MAX_STATE;
use pando_protocol::session::{LeaderWord, RunnerWord};
use pando_supervision::cluster::{Cluster, Session};
use pando_supervision::mail::deliveries;
use tokio::sync::mpsc;

use crate::control::Control;

/// The most payload bytes in one message, unless a single delivery is larger. Waiting deliveries share a message. The
/// limit lets the sender see progress even if the runner is slow.
const BYTES_AT_ONCE: u64 = 256 << 10;
/// While the runner's window is full, the leader pauses this long before it counts the runner's unsettled bytes again.
const RECOUNT: Duration = Duration::from_millis(10);

/// Sends deliveries to `node` until one of the channels closes or the control plane ends.
pub async fn serve(
    node: NodeName,
    mut messages: mpsc::Receiver<RunnerWord>,
    outgoing: mpsc::Sender<LeaderWord>,
    control: Control,
) {
    let mut changes = control.node_changes.subscribe(&node);
    let mut leadership = control.leadership.clone();
    let mut feed = DeliveryFeed { node, control, sent: None, sent_rules: None, window: u64::MAX, unsettled: u64::MAX };
    loop {
        // Wait for a free slot in the queue first, so that the deliveries that arrive meanwhile go into the same
        // message.
        let Ok(slot) = outgoing.reserve().await else { return };
        if let Some(hands) = feed.next() {
            slot.send(hands);
            // Read the runner's reports between two messages, to learn which deliveries it has.
            while let Ok(message) = messages.try_recv() {
                feed.handle_message(&message);
            }
            continue;
        }
        drop(slot);
        if (feed.window..u64::MAX).contains(&feed.unsettled) {
            tokio::time::sleep(RECOUNT).await;
        }
        tokio::select! {
            biased;
            message = messages.recv() => match message {
                Some(message) => feed.handle_message(&message),
                None => return,
            },
            changed = leadership.changed() => if changed.is_err() { return },
            Ok(()) = changes.changed() => {}
        }
    }
}

struct DeliveryFeed {
    node: NodeName,
    control: Control,
    /// The runner's session, once it is known, and the last delivery that the runner has or was sent.
    sent: Option<(SessionId, u64)>,
    /// The version of the rules that was last sent to the runner, and its session at that time.
    sent_rules: Option<(SessionId, u32)>,
    /// The most bytes of unsettled messages that the runner can hold.
    window: u64,
    /// An upper bound of the bytes that the runner holds. The feed counts them exactly only if this bound reaches the
    /// window.
    unsettled: u64,
}

impl DeliveryFeed {
    fn handle_message(&mut self, message: &RunnerWord) {
        let &RunnerWord::Holds { session, hand, window } = message else { return };
        self.window = window.unwrap_or(u64::MAX);
        if self.sent.is_none_or(|(of, newest)| of != session || newest < hand) {
            self.sent = Some((session, hand));
            self.unsettled = u64::MAX;
        }
    }

    /// The next deliveries for the runner, or the version of the rules that must precede them. Returns `None` if there
    /// are no deliveries, if its window is full, or if this node does not lead.
    fn next(&mut self) -> Option<LeaderWord> {
        let (session, newest) = self.sent.as_mut()?;
        self.control.leader_epoch()?;
        let cluster = {
            let published = self.control.published.borrow();
            if published.cluster.session(&self.node, *session)?.last_delivery <= *newest {
                return None;
            }
            published.cluster.clone()
        };
        let rules = (*session, cluster.head.rules);
        if self.sent_rules != Some(rules) && can_use_effects(&cluster, &self.node, *session) {
            self.sent_rules = Some(rules);
            return Some(LeaderWord::Rules(cluster.head.rules));
        }
        self.unsettled = self.unsettled.min(cluster.head.mail_bytes);
        if self.unsettled >= self.window {
            self.unsettled = held_bytes(&cluster, cluster.session(&self.node, *session)?, *newest);
            if self.unsettled >= self.window {
                return None;
            }
        }
        let hands = deliveries(&cluster, &self.node, *session, *newest, BYTES_AT_ONCE);
        debug_assert!(
            hands.first().is_none_or(|first| first.number > *newest) && hands.is_sorted_by(|a, b| a.number < b.number),
            "a stream must send each delivery once, and in order"
        );
        debug_assert!(
            hands.len() == 1 || hands.iter().map(|hand| hand.payload.len() as u64).sum::<u64>() <= BYTES_AT_ONCE,
            "only a single delivery may exceed the bytes that are counted against the runner's window"
        );
        self.unsettled += BYTES_AT_ONCE + hands.first().map_or(0, |hand| (hand.payload.len() + MAX_STATE) as u64);
        *newest = match hands.last() {
            Some(hand) => hand.number,
            None => cluster.session(&self.node, *session)?.last_delivery, // All are already settled.
        };
        (!hands.is_empty()).then_some(LeaderWord::Hands { session: *session, hands })
    }
}

/// Whether both the cluster's rules and this session's runner support effects, such as a worker's follow-up messages.
/// An older runner could not decode [`LeaderWord::Rules`].
fn can_use_effects(cluster: &Cluster, node: &NodeName, session: SessionId) -> bool {
    cluster.head.rules >= KEYS.since
        && cluster.nodes.get(node).is_some_and(|node| node.current == Some(session) && node.rules >= KEYS.since)
}

/// The bytes of the unsettled messages of a session and of their keys' states, up to the delivery `newest`.
fn held_bytes(cluster: &Cluster, session: &Session, newest: u64) -> u64 {
    let weights = session.deliveries.range(..=newest).filter_map(|(_, held)| {
        let mailbox = cluster.mailbox(&held.mailbox)?;
        let content = &mailbox.messages.get(held.message)?.content;
        Some(content.weight() + mailbox.state_of(content.key()).map_or(0, |state| state.len() as u64))
    });
    weights.sum()
}

#[cfg(test)]
mod tests;
