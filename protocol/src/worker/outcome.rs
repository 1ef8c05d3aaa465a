//! Defines what a handler returns: a reply or a failure.

use std::any::Any;
use std::error::Error;
use std::fmt;
use std::time::Duration;

use crate::types::mail::Payload;
use crate::types::mail::effects::Effects;

/// The result of a handler that has succeeded. It holds a reply for the sender, and can also hold the other
/// [`Effects`]: a new state and follow-up messages.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reply(pub(super) Effects);

/// Why a message was not handled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub(super) error: String,
    pub(super) consequence: Consequence,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Consequence {
    Retry,
    RetryAfter(Duration),
    Reject,
    Quit,
    Crash,
}

impl Failure {
    /// A failure that may be temporary. An attempt is charged, and the message is retried if it has attempts left.
    pub fn retry(error: impl fmt::Display) -> Self {
        Self {
            error: error.to_string(),
            consequence: Consequence::Retry,
        }
    }

    /// A failure that may be temporary, with its own retry delay. An attempt is charged. If the message has attempts
    /// left, it is retried after `delay` instead of the mailbox's `retry_delay`.
    pub fn retry_after(delay: Duration, error: impl fmt::Display) -> Self {
        Self {
            error: error.to_string(),
            consequence: Consequence::RetryAfter(delay),
        }
    }

    /// A permanent failure. The message becomes a dead letter at once.
    pub fn reject(error: impl fmt::Display) -> Self {
        Self {
            error: error.to_string(),
            consequence: Consequence::Reject,
        }
    }

    /// A failure of the worker itself, and not of the message. The message returns to the mailbox without being charged
    /// an attempt.
    ///
    /// The worker takes no further messages, so [`Worker::run`](super::Worker::run) finishes those in progress and
    /// returns. The program should then exit with an error.
    pub fn quit() -> Self {
        Self {
            error: String::new(),
            consequence: Consequence::Quit,
        }
    }

    /// A failure that stops the worker and may be the fault of the message. The worker takes no further messages, and
    /// unlike with [`Self::quit`], it does not return this one to the mailbox. The program must exit afterwards, and
    /// Pando then treats that exit as a crash on this message.
    pub fn crash() -> Self {
        Self {
            error: String::new(),
            consequence: Consequence::Crash,
        }
    }

    /// The text that Pando records for the attempt.
    pub fn error(&self) -> &str {
        &self.error
    }

    /// Whether the message becomes a dead letter at once.
    pub fn is_rejection(&self) -> bool {
        self.consequence == Consequence::Reject
    }

    pub(super) fn of_panic(panic: Box<dyn Any + Send>) -> Self {
        let text = panic
            .downcast_ref::<&str>()
            .copied()
            .or(panic.downcast_ref::<String>().map(String::as_str));
        Self::retry(format!(
            "the handler panicked: {}",
            text.unwrap_or("no reason was given")
        ))
    }
}

/// Turns any error, also an `anyhow::Error`, into a failure that is retried. Its text includes its causes.
impl<'e, E: Into<Box<dyn Error + 'e>>> From<E> for Failure {
    fn from(error: E) -> Self {
        let error = error.into();
        let mut text = error.to_string();
        let mut cause = error.source();
        while let Some(next) = cause {
            // Append the text of each cause, unless the error's text already contains it.
            let message = next.to_string();
            if !text.contains(&message) {
                text = format!("{text}: {message}");
            }
            cause = next.source();
        }
        Self {
            error: text,
            consequence: Consequence::Retry,
        }
    }
}

impl From<Effects> for Reply {
    fn from(effects: Effects) -> Self {
        Self(effects)
    }
}

impl From<()> for Reply {
    fn from((): ()) -> Self {
        Self::default()
    }
}

impl From<&str> for Reply {
    fn from(text: &str) -> Self {
        Payload::from(text).into()
    }
}

impl From<String> for Reply {
    fn from(text: String) -> Self {
        text.into_bytes().into()
    }
}

impl From<Vec<u8>> for Reply {
    fn from(bytes: Vec<u8>) -> Self {
        Payload::from(bytes).into()
    }
}

impl From<Option<Vec<u8>>> for Reply {
    fn from(bytes: Option<Vec<u8>>) -> Self {
        bytes.map(Self::from).unwrap_or_default()
    }
}

impl From<Payload> for Reply {
    fn from(payload: Payload) -> Self {
        Self(Effects {
            reply: Some(payload),
            ..Effects::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_anyhow_is_a_failure_with_its_causes() {
        let error = anyhow::anyhow!("no route").context("cannot reach the database");
        assert_eq!(
            Failure::from(error),
            Failure::retry("cannot reach the database: no route")
        );
    }
}
