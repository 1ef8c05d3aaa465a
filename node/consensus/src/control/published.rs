//! The state and the events that the state machine publishes to the rest of the node.

use std::sync::Arc;

use pando_supervision::{Cluster, Event};
use tokio::sync::broadcast;
use tokio::time::Instant;

use crate::storage::format::StoredMembership;
use crate::types::LogId;

/// The number of batches of events that a slow reader may fall behind. Beyond that, it gets an error instead of the
/// oldest ones.
pub const EVENT_BACKLOG: usize = 1024;

/// The replicated state after a log entry was applied. A clone copies only a few pointers.
#[derive(Debug, Clone)]
pub struct Published {
    /// The state of the rules.
    pub cluster: Cluster,
    /// The last applied entry. It is `None` before the first.
    pub applied: Option<LogId>,
    /// The members of the Raft group as of the last applied entry.
    pub membership: Arc<StoredMembership>,
    /// When this node applied the newest stamp, on its monotonic clock. A new leader continues cluster time from there.
    /// An entry without a stamp, such as a leader's first one, does not move it.
    pub at: Instant,
    /// The number of commands and timed actions that have panicked in the rules since this process began. Each is a
    /// bug, and raises an alert.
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
