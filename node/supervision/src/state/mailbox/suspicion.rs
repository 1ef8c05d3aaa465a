//! What the rule for failed messages remembers about messages and workers. See `docs/failed-messages.md`.

use std::time::Duration;

use imbl::OrdSet;
use serde::{Deserialize, Serialize};

/// What is known about the part of a message in a crash.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Suspicion {
    /// It may run beside any other message.
    #[default]
    None,
    /// It may have caused a crash. It runs in a round of at most this many suspects.
    Among(u32),
    /// It has crashed a worker alone, and runs alone.
    Culprit,
}

/// The failures and crashes of a worker since its last success.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setbacks {
    /// The numbers of the messages, until they were enough to make the worker sick.
    pub messages: OrdSet<u64>,
    /// When the first of them happened, in milliseconds since the Unix epoch.
    pub since: u64,
    /// How many messages of the mailbox had used up their attempts until then.
    pub spent_before: u64,
    /// Whether one of them was a crash.
    pub has_crashed: bool,
    /// Whether the worker is sick.
    pub is_sick: bool,
    /// Whether an event has said so.
    pub is_announced: bool,
    /// The number of pauses so far.
    pub pauses: u32,
    /// The end of the current pause.
    pub paused_until: Option<Duration>,
}

/// The test of whether a worker also dies without messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quiet {
    /// The messages that the worker had got and not started when it died. They wait for the result of the test.
    pub messages: Vec<u64>,
    /// When the test is passed. It is `None` until the next run is ready.
    pub until: Option<Duration>,
}
