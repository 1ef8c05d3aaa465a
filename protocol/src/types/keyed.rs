//! Defines keys, their state, and follow-up messages. See `docs/actors.md#keys-and-order`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::codec::table as added;
use crate::types::ids::{NodeName, Path};
pub use crate::types::mail::effects::{Effects, FollowUp, MAX_EFFECTS, MAX_STATE, StateChange};
use crate::types::mail::flows::TENANT;
use crate::types::mail::{Headers, MESSAGE_OVERHEAD, NewMessage, Payload, REDELIVERED, Shown};
use crate::types::schedule::{MAX_DELAY, SendTime};
pub use crate::types::spec::mailbox::{MAX_KEY, check_key};

/// Checks the time after which a message expires. The error begins with "its expiry", so the caller must name the
/// message before it.
pub fn check_expiry(expires: Duration) -> Result<(), String> {
    if expires.is_zero() || expires > MAX_DELAY {
        return Err("its expiry must be more than zero and at most ten years".into());
    }
    Ok(())
}

/// A request to send messages to a mailbox. Unlike the older `Change::Send`, it can schedule a message for later and
/// also ask for the worker's reply. A node can also make this request on behalf of one of its children.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sending {
    /// The worker or pool.
    pub to: Path,
    /// The messages. All of them are accepted, or none.
    pub messages: Vec<NewMessage>,
    /// The client that waits for the reply, by the name in its certificate. If this is set, `messages` must have
    /// exactly one message.
    pub asks: Option<NodeName>,
    /// When the messages are due. `None` enqueues them at once.
    pub when: Option<SendTime>,
    /// The node and the path of the sender, if a node sends these messages for one of its children. The request must
    /// come from that node. The cluster checks that the child runs there and may send to this mailbox.
    pub child: Option<(NodeName, Path)>,
    /// Whether one of the messages is unique. It makes an older node refuse the request, instead of ignoring the flag.
    /// [`Self::new`] sets it.
    #[serde(default, with = "added::SendsUnique")]
    pub has_unique: bool,
    /// The same for a message that says anything about a flow or a tenant.
    #[serde(default, with = "added::SendsFlowOrTenant")]
    pub has_flow_or_tenant: bool,
    /// The id of a message that the sending child holds. The new messages join its flow, and inherit its tenant.
    #[serde(default, with = "added::JoinsMessage")]
    pub joins: Option<String>,
}

impl Sending {
    /// Sends the messages at once, without asking for a reply.
    pub fn new(to: Path, messages: Vec<NewMessage>) -> Self {
        Self {
            to,
            has_unique: messages.iter().any(NewMessage::is_unique),
            has_flow_or_tenant: messages.iter().any(NewMessage::has_flow_or_tenant),
            joins: None,
            messages,
            asks: None,
            when: None,
            child: None,
        }
    }
}

/// Methods for the key and the expiry of a message. Both are stored in headers with reserved names, because adding
/// fields to the public struct [`NewMessage`] would break the programs that construct it.
impl NewMessage {
    /// Gives the message a key. Messages with the same key run one at a time and in order, and share a state.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<String>) -> Self {
        self.headers.insert(KEY.into(), key.into());
        self
    }

    /// Makes the message a dead letter if it still waits for a worker this long after it was enqueued.
    #[must_use]
    pub fn expiring_after(mut self, time: Duration) -> Self {
        self.headers
            .insert(EXPIRES_AFTER.into(), time.as_nanos().div_ceil(1_000_000).to_string());
        self
    }

    /// The key of the message.
    pub fn key(&self) -> Option<&str> {
        self.headers.get(KEY).map(String::as_str)
    }

    /// Whether the message has a key or an expiry. Such a message needs version 7 of the cluster's state machine.
    pub fn has_key_or_expiry(&self) -> bool {
        self.headers.contains_key(KEY) || self.has_expiry()
    }

    pub(crate) fn has_expiry(&self) -> bool {
        self.headers.contains_key(EXPIRES_AFTER)
    }

    /// Whether the headers carry a key, an expiry, the flag `unique`, a flow or a tenant.
    pub fn has_options(&self) -> bool {
        self.has_key_or_expiry() || self.is_unique() || self.has_flow_or_tenant()
    }

    /// Removes the key and the expiry from the headers, and returns them. Fails if one of them is invalid, or if the
    /// sender used another header name that Pando reserves. The error text does not name the message.
    pub fn take_key_and_expiry(&mut self) -> Result<(Option<String>, Option<Duration>), String> {
        if self.headers.is_empty() {
            return Ok((None, None));
        }
        let key = self.headers.remove(KEY);
        let millis = self
            .headers
            .remove(EXPIRES_AFTER)
            .map(|millis| millis.parse().unwrap_or(u64::MAX));
        let expiry = millis.map(Duration::from_millis);
        key.as_deref().map_or(Ok(()), check_key)?;
        expiry.map_or(Ok(()), check_expiry)?;
        match [REDELIVERED, STATE, STATE_BASE64, EXPIRES]
            .iter()
            .find(|name| self.headers.contains_key(**name))
        {
            Some(name) => Err(format!("Pando itself uses the header {name:?}: choose another name")),
            None => Ok((key, expiry)),
        }
    }
}

/// The key, state, expiry and tenant of a message. They are stored as reserved headers in a delivery
/// ([`DeliveredMessage`](crate::mail::DeliveredMessage)), a [`MessageRow`](crate::mail::MessageRow) or a
/// [`DeadLetterRow`](crate::mail::DeadLetterRow), because new fields in those public structs would break programs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Marks {
    /// The key.
    pub key: Option<String>,
    /// The current state of the key. For a dead letter, this is the state at the time of its failure.
    pub state: Option<Payload>,
    /// When the message expires, in milliseconds since the Unix epoch. It is set in listings, but not in deliveries.
    pub expires: Option<u64>,
    /// The tenant.
    pub tenant: Option<String>,
}

const KEY: &str = "pando=key";
const STATE: &str = "pando=state";
const STATE_BASE64: &str = "pando=state_base64";
const EXPIRES: &str = "pando=expires";
const EXPIRES_AFTER: &str = "pando=expires_after";

impl Marks {
    /// Makes the headers carry exactly these marks.
    pub fn put_into(self, headers: &mut Headers) {
        if !headers.is_empty() {
            Self::take_from(headers);
        }
        headers.extend(self.key.map(|key| (KEY.into(), key)));
        headers.extend(self.tenant.map(|name| (TENANT.into(), name)));
        headers.extend(self.expires.map(|time| (EXPIRES.into(), time.to_string())));
        headers.extend(self.state.map(|state| match state.shown() {
            Shown::Text(text) => (STATE.into(), text),
            Shown::Base64(text) => (STATE_BASE64.into(), text),
        }));
    }

    /// Removes the reserved headers for key, state, expiry and tenant, and returns their values. The sender's headers remain.
    pub fn take_from(headers: &mut Headers) -> Self {
        let text = headers.remove(STATE).map(|text| text.into_bytes().into());
        let binary = headers
            .remove(STATE_BASE64)
            .and_then(|text| Payload::from_base64(&text).ok());
        let expires = headers.remove(EXPIRES).and_then(|time| time.parse().ok());
        Self {
            key: headers.remove(KEY),
            state: text.or(binary),
            expires,
            tenant: headers.remove(TENANT),
        }
    }
}

/// The number of bytes that the state of a key counts toward its mailbox's limit `max_bytes`.
pub fn state_weight(key: &str, state: &Payload) -> u64 {
    (key.len() + state.len()) as u64 + MESSAGE_OVERHEAD
}

/// A key that has state or messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct KeyRow {
    /// The key.
    pub key: String,
    /// The length of the key's state. It is `None` if the key has no state.
    pub bytes: Option<u64>,
    /// The state of the key as text. It is cut short, unless the query asked for whole states.
    pub state: String,
    /// The whole state as base64, if whole states were requested and the state is not UTF-8.
    pub state_base64: Option<String>,
    /// The number of messages with this key that wait or are in flight.
    pub messages: u64,
    /// The id of the dead letter that blocks later messages with this key, if the mailbox has `hold_failed_keys`.
    pub held_by: Option<String>,
}

/// Counts of the keys in a mailbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct KeySummary {
    /// The keys that have state.
    pub states: u64,
    /// The bytes that the states of all keys count toward the mailbox's limit `max_bytes`.
    pub state_bytes: u64,
    /// The messages that wait behind another message of their key.
    pub behind: u64,
    /// The keys that dead letters block.
    pub held: u64,
}
