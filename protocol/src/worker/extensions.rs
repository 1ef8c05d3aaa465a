//! Defines the parts of the protocol that a worker gets only if its `ready` line asks for them.
//! A released worker may refuse unknown lines and fields.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Deserializer, Serialize};

use super::FromWorker;
use super::wire::from_json;

/// The running messages whose handlers the node wants to be ended.
#[derive(Debug, Clone, Default)]
pub struct Cancellations(Arc<Mutex<HashSet<String>>>);

impl Cancellations {
    /// Whether the handler of this message must end and fail.
    pub fn contains(&self, id: &str) -> bool {
        self.ids().contains(id)
    }

    pub(super) fn ids(&self) -> MutexGuard<'_, HashSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The fields of a `ready` line beyond those of [`FromWorker::Ready`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Extensions {
    /// The worker can end one handler alone. If a message hangs, the node sends `cancel` instead of killing the worker.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cancels: bool,
    /// The worker wants the field `handling_timeout_ms` in each message.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub timeouts: bool,
    /// The worker wants the fields `prefetch` and `last_attempt` in each message.
    #[serde(skip_serializing_if = "std::ops::Not::not", deserialize_with = "is_true")]
    pub limits: bool,
    /// The worker wants a `withdraw` line if a message that it holds is cancelled by its id.
    #[serde(skip_serializing_if = "std::ops::Not::not", deserialize_with = "is_true")]
    pub withdraws: bool,
    /// The worker can end one handler, but work of a hung one may live on. If a message hangs, the node sends `cancel`
    /// and `stop`, and kills the worker once it holds no other message. `cancels` takes precedence.
    #[serde(skip_serializing_if = "std::ops::Not::not", deserialize_with = "is_true")]
    pub reports_hangs: bool,
}

impl Extensions {
    /// Reads a `ready` line.
    pub fn of(ready: &[u8]) -> Self {
        from_json(ready).unwrap_or_default()
    }
}

/// A released worker may use the name of a newer field for its own data. That must not turn off its other extensions.
fn is_true<'de, D: Deserializer<'de>>(field: D) -> Result<bool, D::Error> {
    Ok(serde_json::Value::deserialize(field)?.as_bool() == Some(true))
}

#[derive(Serialize)]
pub(super) struct ReadyLine {
    #[serde(flatten)]
    pub ready: FromWorker,
    #[serde(flatten)]
    pub extensions: Extensions,
}
