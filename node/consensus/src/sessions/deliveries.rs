//! Sends mailbox messages to the workers of one node, in order and as fast as the node takes them.
//!
//! Deliveries are numbered, and the node reports the last one that it has. A new stream continues there, whichever
//! voter leads. The node also reports its window, the most bytes of unfinished messages that it can hold. While the
//! window is full, further deliveries wait here.

use std::time::Duration;

use pando_protocol::added::OLDEST_LIVE_RULES;
use pando_protocol::ids::{NodeName, SessionId};
use pando_protocol::keyed::MAX_STATE;
use pando_protocol::session::{LeaderMessage, RunnerMessage};
use pando_supervision::cluster::{Cluster, Session};
use pando_supervision::mail::{cancelled_deliveries, deliveries};
use tokio::sync::mpsc;

use crate::control::Control;

/// The most payload bytes that the leader sends to a node in one batch of deliveries. A single larger delivery is sent
/// alone. Small batches let the leader see progress even if the node reads slowly.
const BYTES_AT_ONCE: u64 = 256 << 10;
/// If a node holds as many bytes of unfinished messages as it can, the leader pauses this long before it counts them
/// again.
const RECOUNT: Duration = Duration::from_millis(10);

/// Sends `node` the mailbox messages for its workers, until one of the channels closes or Raft stops.
pub async fn serve(
    node: NodeName,
    mut messages: mpsc::Receiver<RunnerMessage>,
    outgoing: mpsc::Sender<LeaderMessage>,
    control: Control,
) {
    let mut changes = control.node_changes.subscribe(&node);
    let mut leadership = control.leadership.clone();
    let mut feed = DeliveryFeed {
        node,
        control,
        sent: None,
        sent_rules: None,
        sent_cancels: 0,
        window: u64::MAX,
        unsettled: u64::MAX,
    };
    loop {
        // Reserve a slot in `outgoing` before building a batch, so that deliveries that become ready during the wait
        // join that batch.
        let Ok(slot) = outgoing.reserve().await else { return };
        if let Some(hands) = feed.cancellations().or_else(|| feed.next()) {
            slot.send(hands);
            // Before the next batch, read the node's reports of which deliveries it already has.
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
    /// The node's session and the number of the last delivery that the node has or was sent. It is `None` until the
    /// node has reported both.
    sent: Option<(SessionId, u64)>,
    /// The session to which the version of the state machine's rules was last sent, and that version.
    sent_rules: Option<(SessionId, u32)>,
    /// The session's count of cancelled deliveries when the node was last told of them.
    sent_cancels: u64,
    /// The most bytes of messages that the node can hold while its workers have not finished them.
    window: u64,
    /// An upper bound of the bytes of unfinished messages that the node holds. Counting them exactly is costly, so the
    /// leader does that only when this bound reaches `window`, the most that the node can hold.
    unsettled: u64,
}

impl DeliveryFeed {
    fn handle_message(&mut self, message: &RunnerMessage) {
        let &RunnerMessage::Holds { session, hand, window } = message else {
            return;
        };
        if self.control.builds.is_older(&self.node, OLDEST_LIVE_RULES) {
            return;
        }
        self.window = window.unwrap_or(u64::MAX);
        if self.sent.is_none_or(|(of, newest)| of != session || newest < hand) {
            self.sent = Some((session, hand));
            self.sent_cancels = 0;
            self.unsettled = u64::MAX;
        }
    }

    /// Names the cancelled deliveries that the node has, if there may be new ones. A full window does not delay this.
    fn cancellations(&mut self) -> Option<LeaderMessage> {
        let (session, newest) = self.sent?;
        self.control.leader_epoch()?;
        let cluster = {
            let published = self.control.published.borrow();
            let cancels = published.cluster.session(&self.node, session)?.cancels;
            if cancels == self.sent_cancels {
                return None;
            }
            let node = published.cluster.nodes.get(&self.node)?;
            if node.current != Some(session) {
                return None;
            }
            self.sent_cancels = cancels;
            published.cluster.clone()
        };
        let hands = cancelled_deliveries(&cluster, &self.node, session, newest);
        (!hands.is_empty()).then_some(LeaderMessage::Cancel { session, hands })
    }

    /// Returns the next batch of deliveries for the node. If the node must first learn the cluster's version of the
    /// rules, it returns that message instead. Returns `None` if nothing waits, if the node can hold no more, or if
    /// this voter does not lead.
    fn next(&mut self) -> Option<LeaderMessage> {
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
        if self.sent_rules != Some(rules) {
            self.sent_rules = Some(rules);
            return Some(LeaderMessage::Rules(cluster.head.rules));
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
        (!hands.is_empty()).then_some(LeaderMessage::Deliveries {
            session: *session,
            hands,
        })
    }
}

/// Counts the bytes that a node holds for its workers: the unfinished messages of `session` up to the delivery number
/// `newest`, and the stored state of their keys.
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
