//! Selects waiting messages, to list, retry or purge them.

use serde::{Deserialize, Serialize};

/// A filter for the messages that wait or are in flight. A message must match all fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MessageFilter {
    /// Selects the messages with this key.
    pub key: Option<String>,
    /// Selects the messages with this text in one of their errors.
    pub text: Option<String>,
    /// Selects only the messages that have failed or are in a delay.
    pub awaits_retry: bool,
}

/// What an operator does with waiting messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Treatment {
    /// The messages skip the rest of their delay. Their attempts still count.
    Retry,
    /// The messages are deleted.
    Purge,
}
