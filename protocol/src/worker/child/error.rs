//! Defines the errors that explain why a child's request has failed.

use serde::{Deserialize, Serialize};

use crate::types::rejection::Rejection;

/// Why a message was not sent, or got no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
#[non_exhaustive]
pub struct SendError {
    /// The kind of error, for programs to act on.
    pub kind: ErrorKind,
    /// A sentence for people.
    pub text: String,
}

/// The kinds of [`SendError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ErrorKind {
    /// The child may not use this mailbox, or its secret is wrong. Nothing was sent.
    Forbidden,
    /// The mailbox is full. Nothing was sent.
    Full,
    /// No reply will come, for example because the message is a dead letter.
    Dead,
    /// No reply came in time. The message stays in the mailbox.
    Timeout,
    /// A worker has failed on the message, and the sender has set `fail_fast` to stop waiting in that case. The mailbox
    /// still retries the message.
    AttemptFailed,
    /// The node or the leader was not reached. The message may or may not have been sent.
    Unavailable,
    /// The request is invalid, and nothing was sent. An error kind that this build does not know is also decoded as
    /// `Refused`.
    #[serde(other)]
    Refused,
}

impl ErrorKind {
    /// An error of this kind.
    pub fn because(self, text: impl Into<String>) -> SendError {
        SendError {
            kind: self,
            text: text.into(),
        }
    }
}

impl From<Rejection> for SendError {
    fn from(rejection: Rejection) -> Self {
        let kind = match &rejection {
            _ if rejection.is_forbidden_send() => ErrorKind::Forbidden,
            Rejection::MailboxFull { .. } => ErrorKind::Full,
            Rejection::NoLeader { .. }
            | Rejection::Busy { .. }
            | Rejection::Unknown
            | Rejection::TooLateToTell
            | Rejection::Internal(_) => ErrorKind::Unavailable,
            _ => ErrorKind::Refused,
        };
        kind.because(rejection.to_string())
    }
}
