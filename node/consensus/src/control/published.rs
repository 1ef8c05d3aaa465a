//! Holds the state and the events that the state machine publishes to the rest of the node.

use std::sync::Arc;

use pando_supervision::{Cluster, Event};
use tokio::sync::broadcast;
use tokio::time::Instant;

use crate::storage::format::StoredMembership;
use crate::types::LogId;

/// The number of batches of events that a slow subscriber may fall behind. If it falls further behind, it loses the
/// oldest batches and gets an error instead.
pub const EVENT_BACKLOG: usize = 1024;

/// The replicated state after a log entry was applied. A clone copies only a few pointers.
#[derive(Debug, Clone)]
pub struct Published {
    /// The trees, nodes and mailboxes of the cluster.
    pub cluster: Cluster,
    /// The last applied entry. It is `None` before the first.
    pub applied: Option<LogId>,
    /// The members of the Raft group as of the last applied entry.
    pub membership: Arc<StoredMembership>,
    /// When this node applied the newest timestamp in the log, on its monotonic clock. If this node becomes the leader,
    /// it continues the cluster's clock from that timestamp plus the time since this instant. Entries without a
    /// timestamp, such as a leader's first one, do not change this field.
    pub at: Instant,
    /// The number of commands and timers that have panicked in the state machine since this process began. Each panic
    /// is a bug, and raises an alert.
    pub panics: u64,
}

/// A handle for subscribing to new events.
#[derive(Debug, Clone)]
pub struct EventFeed(broadcast::Sender<Arc<Vec<Event>>>);

impl Default for EventFeed {
    fn default() -> Self {
        Self(broadcast::Sender::new(EVENT_BACKLOG))
    }
}

impl EventFeed {
    /// Receives every batch of events from now on. A reader that falls more than [`EVENT_BACKLOG`] batches behind is
    /// told how many it has lost.
    pub fn subscribe(&self) -> broadcast::Receiver<Arc<Vec<Event>>> {
        self.0.subscribe()
    }

    /// Sends a batch to all subscribers.
    pub fn publish(&self, events: Vec<Event>) {
        _ = self.0.send(Arc::new(events));
    }
}
