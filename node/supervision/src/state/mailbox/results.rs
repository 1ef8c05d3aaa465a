//! Stores the messages that a mailbox with `keep_results` still stores after they are done or cancelled.

use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use pando_protocol::ids::Path;
use pando_protocol::mail::Payload;
use serde::{Deserialize, Serialize};

use super::{Content, FailureRecord};

/// The memory that a result and its entries in the indexes take, beyond what its message has counted.
const RESULT_OVERHEAD: u64 = 384;

/// The kept results of a mailbox. Their bytes are counted apart, so that no limit ever sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeptResults {
    by_number: OrdMap<u64, Arc<KeptResult>>,
    by_age: OrdSet<(Duration, u64)>,
    by_id: OrdSet<(Arc<str>, u64)>,
    bytes: u64,
}

/// A message that is done or cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptResult {
    /// The payload and its metadata.
    pub content: Content,
    /// The attempts that did not succeed.
    pub failure_record: Option<Arc<FailureRecord>>,
    /// How the message ended.
    pub end: MessageEnd,
    /// The worker that held the message at its end, and since when, in milliseconds since the Unix epoch.
    pub holder: Option<(Path, u64)>,
    /// When the message ended, in cluster time.
    pub at: Duration,
    /// When the message ended, in milliseconds since the Unix epoch.
    pub wall: u64,
}

/// How a message with a kept result has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageEnd {
    /// The message is done, with this reply.
    Done(Option<Payload>),
    /// The message is done, and its reply was too large.
    ReplyDropped,
    /// The message was cancelled.
    Cancelled,
}

impl KeptResults {
    /// The bytes of all results.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The results, by the numbers of their messages.
    pub fn all(&self) -> &OrdMap<u64, Arc<KeptResult>> {
        &self.by_number
    }

    /// The numbers of the results with this id, the oldest first. Each sender has at most one.
    pub(crate) fn with_id(&self, id: &Arc<str>) -> impl Iterator<Item = u64> {
        let range = (id.clone(), 0)..=(id.clone(), u64::MAX);
        self.by_id.range(range).map(|(_, number)| *number)
    }

    /// The time and the number of the result that ended first.
    pub(crate) fn oldest(&self) -> Option<(Duration, u64)> {
        self.by_age.get_min().copied()
    }

    /// Adds the result of a message that has none yet.
    pub fn insert(&mut self, number: u64, result: Arc<KeptResult>) {
        self.bytes += result.weight();
        self.by_age.insert((result.at, number));
        if let Some(id) = result.content.id() {
            self.by_id.insert((id.clone(), number));
        }
        self.by_number.insert(number, result);
    }

    pub(crate) fn remove(&mut self, number: u64) {
        let Some(result) = self.by_number.remove(&number) else {
            return;
        };
        self.bytes -= result.weight();
        self.by_age.remove(&(result.at, number));
        if let Some(id) = result.content.id() {
            self.by_id.remove(&(id.clone(), number));
        }
    }
}

impl KeptResult {
    /// The bytes of free room that the result takes.
    pub fn weight(&self) -> u64 {
        let reply = match &self.end {
            MessageEnd::Done(Some(reply)) => reply.len() as u64,
            MessageEnd::Done(None) | MessageEnd::ReplyDropped | MessageEnd::Cancelled => 0,
        };
        let failures = self.failure_record.as_ref().map_or(0, |record| record.weight());
        self.content.weight() + reply + failures + RESULT_OVERHEAD
    }
}
