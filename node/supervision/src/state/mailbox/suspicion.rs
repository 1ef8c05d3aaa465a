//! The state with which Pando tells messages that crash their worker from workers that are broken themselves. See
//! `docs/failed-messages.md`.

use std::time::Duration;

use imbl::OrdSet;
use serde::{Deserialize, Serialize};

/// Whether a message is suspected of crashing a worker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Suspicion {
    /// The message is not suspected, and may run beside any other.
    #[default]
    None,
    /// The message was one of several that a worker held when it crashed. To find the cause, Pando retries it in a
    /// batch of at most this many such messages.
    Among(u32),
    /// The message has crashed a worker that ran no other message. It is therefore retried without other messages.
    Culprit,
}

/// The failures and crashes of a worker since its last success.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setbacks {
    /// The numbers of the messages on which the worker failed or crashed. The set stops growing once the worker counts
    /// as sick, which means that Pando blames the worker instead of the messages.
    pub messages: OrdSet<u64>,
    /// When the first failure or crash happened, in milliseconds since the Unix epoch.
    pub since: u64,
    /// The number of messages in the mailbox that had used up their attempts when this worker began to fail. Once the
    /// worker recovers, Pando subtracts it from the current number to report how many dead letters the outage caused.
    pub spent_before: u64,
    /// Whether the worker has crashed, and not only reported failures.
    pub has_crashed: bool,
    /// Whether the worker is sick.
    pub is_sick: bool,
    /// Whether an event has reported the sickness.
    pub is_announced: bool,
    /// How often Pando has paused deliveries to the worker since its last success, because it keeps failing.
    pub pauses: u32,
    /// The end of the current pause.
    pub paused_until: Option<Duration>,
}

/// A test of whether a crashed worker also crashes without any message. For this test, its next run gets no messages
/// for a second.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quiet {
    /// The messages that the worker had received but not started when it crashed. They are held back until Pando knows
    /// whether the worker also crashes while it has no messages.
    pub messages: Vec<u64>,
    /// The cluster time until which the restarted worker gets no messages. If it survives that long, it does not crash
    /// by itself. This is `None` until the new run is ready.
    pub until: Option<Duration>,
}
