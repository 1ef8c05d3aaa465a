//! What the rule for failed messages remembers about messages and workers. See `docs/failed-messages.md`.

use std::time::Duration;

use imbl::OrdSet;
use serde::{Deserialize, Serialize};

/// Whether a message is suspected of crashing a worker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Suspicion {
    /// The message is not suspected, and may run beside any other.
    #[default]
    None,
    /// The message may have caused a crash. It runs in a round of at most this many suspects.
    Among(u32),
    /// The message has crashed a worker alone, and is retried alone.
    Culprit,
}

/// The failures and crashes of a worker since its last success.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setbacks {
    /// The numbers of the messages on which the worker failed or crashed. The set stops growing once the worker is
    /// sick.
    pub messages: OrdSet<u64>,
    /// When the first failure or crash happened, in milliseconds since the Unix epoch.
    pub since: u64,
    /// The number of messages in the mailbox that had used up their attempts before `since`.
    pub spent_before: u64,
    /// Whether the worker has crashed, and not only reported failures.
    pub has_crashed: bool,
    /// Whether the worker is sick.
    pub is_sick: bool,
    /// Whether an event has reported the sickness.
    pub is_announced: bool,
    /// The number of times that deliveries to the worker have been paused.
    pub pauses: u32,
    /// The end of the current pause.
    pub paused_until: Option<Duration>,
}

/// A test of whether a worker also dies without messages. Its next run gets none for a second.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quiet {
    /// The messages that the worker had got and not started when it died. They wait for the result of the test.
    pub messages: Vec<u64>,
    /// The cluster time at which the worker passes the test. It is `None` until the next run is ready.
    pub until: Option<Duration>,
}
