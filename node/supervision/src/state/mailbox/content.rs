//! What was sent, as a mailbox keeps it: a million of them wait at times, most with nothing but a payload.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::added;
use pando_protocol::ids::NodeName;
use pando_protocol::mail::{Headers, MESSAGE_OVERHEAD, Payload};
use serde::{Deserialize, Serialize};

/// What was sent. What stands beside the payload takes no room where there is none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredContent", into = "StoredContent")]
pub struct Content {
    /// Its payload.
    pub payload: Payload,
    /// When it was taken in.
    pub at: Duration,
    /// The same by the wall clock, in milliseconds since the Unix epoch.
    pub wall: u64,
    /// `None` where it is the default one.
    label: Option<Arc<MessageLabel>>,
}

/// What a sender may say beside the payload.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MessageLabel {
    /// The producer's id, where it gave one.
    pub id: Option<Arc<str>>,
    /// The headers.
    pub headers: Headers,
    /// Who gets the reply: the sender, by the name in its certificate. `None`: nobody waits for one.
    pub asks: Option<NodeName>,
    /// Its key.
    pub key: Option<Arc<str>>,
    /// How long it may wait after it was enqueued.
    pub expires: Option<Duration>,
}

/// The same as it stands in snapshots.
#[derive(Serialize, Deserialize)]
struct StoredContent {
    id: Option<Arc<str>>,
    headers: Headers,
    payload: Payload,
    at: Duration,
    wall: u64,
    asks: Option<NodeName>,
    #[serde(default, with = "added::StoredKey")]
    key: Option<Arc<str>>,
    #[serde(default, with = "added::StoredExpiry")]
    expires: Option<Duration>,
}

static NO_LABEL: MessageLabel =
    MessageLabel { id: None, headers: Headers::new(), asks: None, key: None, expires: None };

impl Content {
    /// What was taken in at `at`, by the wall clock `wall`.
    pub fn new(payload: Payload, label: MessageLabel, at: Duration, wall: u64) -> Self {
        let label = (label != NO_LABEL).then(|| Arc::new(label));
        Self { payload, at, wall, label }
    }

    /// What its sender said beside the payload.
    pub fn label(&self) -> &MessageLabel {
        self.label.as_deref().unwrap_or(&NO_LABEL)
    }

    /// The producer's id, where it gave one.
    pub fn id(&self) -> Option<&Arc<str>> {
        self.label().id.as_ref()
    }

    /// Its key.
    pub fn key(&self) -> Option<&Arc<str>> {
        self.label.as_ref()?.key.as_ref()
    }

    /// When it expires, in cluster time.
    pub fn expiry(&self) -> Option<Duration> {
        Some(self.at + self.label.as_ref()?.expires?)
    }

    /// The same content, which never expires.
    pub(crate) fn without_expiry(&self) -> Self {
        let label = MessageLabel { expires: None, ..self.label().clone() };
        Self::new(self.payload.clone(), label, self.at, self.wall)
    }

    /// The id under which people see it: the producer's, or one made of its number.
    pub fn shown_id(&self, number: u64) -> String {
        self.id().map_or_else(|| format!("#{number}"), ToString::to_string)
    }

    /// What it counts against bounds of bytes.
    pub fn weight(&self) -> u64 {
        let MessageLabel { id, headers, asks: _, key, expires: _ } = self.label();
        let headers: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        let names: usize = id.iter().chain(key).map(|name| name.len()).sum();
        (headers + names + self.payload.len()) as u64 + MESSAGE_OVERHEAD
    }
}

impl From<StoredContent> for Content {
    fn from(StoredContent { id, headers, payload, at, wall, asks, key, expires }: StoredContent) -> Self {
        Self::new(payload, MessageLabel { id, headers, asks, key, expires }, at, wall)
    }
}

impl From<Content> for StoredContent {
    fn from(content: Content) -> Self {
        let MessageLabel { id, headers, asks, key, expires } = content.label().clone();
        Self { id, headers, payload: content.payload, at: content.at, wall: content.wall, asks, key, expires }
    }
}
