//! Defines the lines of the worker protocol, and their JSON encoding.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

use super::effects::{self, EffectFields, RawField};
use super::{MAX_LINE_TO_WORKER, repair};
use crate::types::input::without_bom;
use crate::types::keyed::Marks;
use crate::types::mail::effects::Effects;
use crate::types::mail::{Headers, MAX_PAYLOAD, Payload, REDELIVERED};
use crate::types::safe_text::escape_line_ends;

/// A message, as its worker gets it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The id of the message.
    pub id: String,
    /// The number of charged attempts since the message was sent or last redriven, plus one.
    pub attempt: u32,
    /// The number of times that the message was redriven, plus one.
    pub life: u32,
    /// The payload of the message.
    pub payload: Payload,
    /// The headers of the message.
    pub headers: Headers,
}

/// Further facts that a node sends with a message, beyond the fields of [`Message`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MessageDetails {
    /// Whether a sender waits for the reply, or the mailbox keeps it.
    pub asked: bool,
    /// Whether the message may have been handled before. `attempt` cannot show that, because it does not rise if a stop
    /// or a node loss interrupts the handler.
    pub redelivered: bool,
    /// Whether `attempt` has reached the mailbox's `max_attempts`.
    pub last_attempt: bool,
}

impl MessageDetails {
    /// Appends the message with these details to `to`, as one line of JSON including the newline.
    pub fn write(self, message: &Message, to: &mut Vec<u8>) {
        write(
            &MessageLine {
                details: self,
                ..MessageLine::of(message)
            },
            to,
        );
    }
}

/// A message with all fields of its line.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delivery {
    /// The message.
    pub message: Message,
    /// The details of the message.
    pub details: MessageDetails,
    /// The key of the message.
    pub key: Option<String>,
    /// The state of the key. It is `None` if the key has no state.
    pub state: Option<Payload>,
    /// The tenant of the message.
    pub tenant: Option<String>,
    /// The `handling_timeout` of the mailbox, if the worker has asked for it.
    pub handling_timeout: Option<Duration>,
    /// The `prefetch` of the mailbox.
    pub prefetch: Option<u32>,
}

impl Delivery {
    /// Builds what a worker receives from a message as the cluster stores it. The cluster carries the key, the key's
    /// state, the tenant and the redelivery flag in reserved headers. This moves them into fields of their own.
    pub fn new(mut message: Message) -> Self {
        let Marks { key, state, tenant, .. } = Marks::take_from(&mut message.headers);
        let details = MessageDetails {
            asked: false,
            redelivered: message.headers.remove(REDELIVERED).is_some(),
            last_attempt: false,
        };
        Self {
            message,
            details,
            key,
            state,
            tenant,
            handling_timeout: None,
            prefetch: None,
        }
    }

    /// Appends the line, with its end.
    pub fn write(&self, to: &mut Vec<u8>) {
        let Self {
            message,
            details,
            key,
            state,
            tenant,
            handling_timeout,
            prefetch,
        } = self;
        let key = key.as_deref();
        let state = state.as_ref();
        write(
            &MessageLine {
                message,
                details: *details,
                key,
                state,
                tenant: tenant.as_deref(),
                handling_timeout: *handling_timeout,
                prefetch: *prefetch,
            },
            to,
        );
    }

    /// Parses a line of JSON from the node. The outer error means that the line is invalid. The inner error holds a
    /// valid line that is not a message, such as `stop`.
    pub(super) fn parse(line: &[u8]) -> Result<Result<Self, ToWorker>, String> {
        let mut fields = LineFields::parse(line)?;
        let details = MessageDetails {
            asked: fields.asked == Some(true),
            redelivered: fields.redelivered == Some(true),
            last_attempt: effects::field("last_attempt", fields.last_attempt.take())? == Some(true),
        };
        let prefetch = fields.prefetch;
        let key = fields.key.take();
        let tenant = fields.tenant.take();
        let handling_timeout = fields.handling_timeout_ms.take();
        let text = fields.state.take();
        let base64 = fields.state_base64.take();
        Ok(match ToWorker::of(fields)? {
            ToWorker::Message(message) => Ok(Self {
                message,
                details,
                key: effects::field("key", key)?,
                state: effects::state(text, base64)?,
                tenant: effects::field("tenant", tenant)?,
                handling_timeout: effects::field("handling_timeout_ms", handling_timeout)?.map(Duration::from_millis),
                prefetch,
            }),
            other => Err(other),
        })
    }
}

/// A line to a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ToWorker {
    /// A message to work on.
    Message(Message),
    /// The worker must finish or return its messages, and exit.
    Stop,
    /// The node has refused a line of the worker.
    Error {
        /// The reason for the refusal.
        error: String,
    },
    /// A started message has made no progress for too long, or was cancelled by its id. The worker must end its handler
    /// and report `failed`. Only a worker that has offered this gets such a line.
    Cancel {
        /// The id of the message.
        id: String,
    },
    /// A message was cancelled by its id, so the worker should return it instead of starting it. Only a worker that has
    /// asked for this gets such a line.
    Withdraw {
        /// The id of the message.
        id: String,
    },
}

/// A line from a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FromWorker {
    /// The worker is ready for messages.
    Ready {
        /// Whether the worker reports when it starts a message.
        starts: bool,
        /// The most messages that the worker wants to hold, at least 1. `None` means the `prefetch` of its mailbox.
        prefetch: Option<u32>,
        /// How many messages the worker handles at once. If this is `None`, the node infers the number from how many
        /// messages the worker starts at once.
        concurrency: Option<u32>,
    },
    /// The worker starts a message.
    Started {
        /// The id of the message.
        id: String,
    },
    /// The worker still works on a message.
    Progress {
        /// The id of the message.
        id: String,
    },
    /// The worker has handled these messages.
    Done {
        /// The ids of at least one message.
        ids: Vec<String>,
        /// The reply for the sender. It is allowed only if `ids` names exactly one message.
        reply: Option<Payload>,
    },
    /// The worker could not handle a message.
    Failed {
        /// The id of the message.
        id: String,
        /// The error text.
        error: String,
        /// Whether another attempt may succeed. If not, the message becomes a dead letter.
        retry: bool,
    },
    /// The worker returns messages that it has not worked on.
    Returned {
        /// The ids of at least one message.
        ids: Vec<String>,
    },
    /// The worker has handled a message, and also changes the state of its key or sends follow-up messages.
    DoneWith {
        /// The id of the message.
        id: String,
        /// The reply, the change of state and the follow-ups.
        effects: Box<Effects>,
    },
    /// A `failed` that chooses its retry delay.
    RetryAfter {
        /// The id of the message.
        id: String,
        /// The error text.
        error: String,
        /// The delay before the next attempt.
        after: Duration,
    },
}

impl ToWorker {
    /// Appends the line, with its end.
    pub fn write(&self, to: &mut Vec<u8>) {
        write(self, to);
    }

    /// Reads a line without its end.
    pub fn parse(line: &[u8]) -> Result<Self, String> {
        Self::of(LineFields::parse(line)?)
    }

    fn of(fields: LineFields) -> Result<Self, String> {
        let LineFields {
            kind,
            id,
            error,
            attempt,
            life,
            payload,
            payload_base64,
            headers,
            ..
        } = fields;
        match kind.as_deref() {
            Some("message") => {
                let payload = bytes("payload", payload, payload_base64, MAX_LINE_TO_WORKER)?;
                let attempt = attempt.ok_or_else(|| missing("attempt"))?;
                let life = life.ok_or_else(|| missing("life"))?;
                let id = id.ok_or_else(|| missing("id"))?;
                let payload = payload.unwrap_or_default();
                let headers = headers.unwrap_or_default();
                Ok(Self::Message(Message {
                    id,
                    attempt,
                    life,
                    payload,
                    headers,
                }))
            }
            Some("cancel") => Ok(Self::Cancel {
                id: id.ok_or_else(|| missing("id"))?,
            }),
            Some("withdraw") => Ok(Self::Withdraw {
                id: id.ok_or_else(|| missing("id"))?,
            }),
            Some("stop") => Ok(Self::Stop),
            Some("error") => Ok(Self::Error {
                error: error_text(error),
            }),
            other => Err(unknown(other)),
        }
    }
}

impl FromWorker {
    /// Appends the line, with its end.
    pub fn write(&self, to: &mut Vec<u8>) {
        write(self, to);
    }

    /// Parses a line of JSON from a worker, without its newline. If a `done` has an invalid reply, state or
    /// follow-up, it is returned as a failure without retry, so its message becomes a dead letter.
    pub fn parse(line: &[u8]) -> Result<Self, String> {
        Self::from_fields(LineFields::parse(line)?)
    }

    /// Parses a line of JSON from a worker, as a node does. `has_key` says whether the message with a given id has a
    /// key.
    ///
    /// Workers may add fields of their own to a `done` line, and could use names such as `state` or `send` for
    /// unrelated data. So these fields count as a new state and follow-up messages only if the message has a key, or if
    /// an entry of `send` names a mailbox in `to`. Otherwise they are ignored. The returned flag says whether any were
    /// ignored.
    pub fn parse_for(line: &[u8], has_key: impl Fn(&str) -> bool) -> Result<(Self, bool), String> {
        let mut fields = LineFields::parse(line)?;
        let LineFields {
            kind,
            id,
            ids,
            state,
            state_base64,
            delete_state,
            send,
            ..
        } = &mut fields;
        let is_left_out = kind.as_deref() == Some("done")
            && (state.is_some() || state_base64.is_some() || delete_state.is_some() || has_entries(send))
            && !id.iter().chain(ids.iter().flatten()).any(|id| has_key(id))
            && !effects::names_a_target(send);
        if is_left_out {
            *state = None;
            *state_base64 = None;
            *delete_state = None;
            *send = None;
        }
        Ok((Self::from_fields(fields)?, is_left_out))
    }

    fn from_fields(fields: LineFields) -> Result<Self, String> {
        let LineFields {
            kind,
            id,
            ids,
            error,
            starts,
            prefetch,
            concurrency,
            reply,
            reply_base64,
            drop_large_reply,
            retry,
            retry_after_ms,
            state,
            state_base64,
            delete_state,
            send,
            ..
        } = fields;
        match kind.as_deref() {
            Some("ready") if prefetch == Some(0) => Err("a prefetch of 0: expected at least 1".into()),
            Some("ready") => Ok(Self::Ready {
                starts: starts.unwrap_or_default(),
                prefetch,
                concurrency,
            }),
            Some("started") => Ok(Self::Started {
                id: id.ok_or_else(|| missing("id"))?,
            }),
            Some("progress") => Ok(Self::Progress {
                id: id.ok_or_else(|| missing("id"))?,
            }),
            Some("done") => {
                let mut ids = some(id, ids)?;
                let (reply, may_drop) = match read_reply(reply, reply_base64, drop_large_reply) {
                    Ok(read) => read,
                    Err(why) if ids.len() > 1 => return Err(why),
                    Err(why) => return Ok(Self::unusable(ids.remove(0), &why)),
                };
                let size = reply.as_ref().map_or(0, Payload::len);
                if size > MAX_PAYLOAD && !may_drop {
                    return Err(format!("a reply of {size} bytes: expected at most {MAX_PAYLOAD}"));
                }
                let reply = reply.map(cut);
                if reply.is_some() && ids.len() > 1 {
                    return Err("a reply for several messages: expected one id".into());
                }
                Self::done(
                    ids,
                    reply,
                    EffectFields {
                        state,
                        state_base64,
                        delete_state,
                        send,
                    },
                )
            }
            Some("failed") => {
                let id = id.ok_or_else(|| missing("id"))?;
                let error = error_text(error);
                Ok(match effects::field("retry", retry) {
                    Ok(Some(false)) => Self::Failed {
                        id,
                        error,
                        retry: false,
                    },
                    Ok(Some(true) | None) => Self::retry(id, error, retry_after_ms),
                    Err(why) => Self::retry(id, format!("{why}; {error}"), retry_after_ms),
                })
            }
            Some("returned") => Ok(Self::Returned { ids: some(id, ids)? }),
            other => Err(unknown(other)),
        }
    }

    fn done(mut ids: Vec<String>, reply: Option<Payload>, fields: EffectFields) -> Result<Self, String> {
        if fields.is_empty() {
            return Ok(Self::Done { ids, reply });
        }
        match fields.read() {
            Ok(read) if effects::is_plain(&read) => Ok(Self::Done { ids, reply }),
            _ if ids.len() > 1 => Err("state or follow-ups for several messages: expected one id".into()),
            Ok(read) => Ok(Self::DoneWith {
                id: ids.remove(0),
                effects: Box::new(Effects { reply, ..read }),
            }),
            Err(why) => Ok(Self::unusable(ids.remove(0), &why)),
        }
    }

    /// The work of a `done` with a mistake has happened, so its message must not run again.
    fn unusable(id: String, why: &str) -> Self {
        Self::Failed {
            id,
            error: format!("the worker's \"done\" cannot be used: {why}"),
            retry: false,
        }
    }

    fn retry(id: String, error: String, after: RawField) -> Self {
        const NAME: &str = "retry_after_ms";
        let after = effects::field::<f64>(NAME, after);
        match after.and_then(|millis| millis.map(|millis| effects::duration(NAME, millis)).transpose()) {
            Ok(None) => Self::Failed { id, error, retry: true },
            Ok(Some(after)) => Self::RetryAfter { id, error, after },
            Err(why) => Self::Failed {
                id,
                error: format!("the usual delay applies, because {why}; {error}"),
                retry: true,
            },
        }
    }
}

/// The reply of a `done`, and whether it may be dropped if it is too large.
fn read_reply(text: RawField, base64: RawField, may_drop: RawField) -> Result<(Option<Payload>, bool), String> {
    let text = effects::field("reply", text)?;
    let base64 = effects::field("reply_base64", base64)?;
    let may_drop = effects::field("drop_large_reply", may_drop)? == Some(true);
    Ok((bytes("reply", text, base64, usize::MAX)?, may_drop))
}

/// The field `error`. If it is no string, its JSON serves as the text.
fn error_text(error: RawField) -> String {
    let Some(error) = error else { return String::new() };
    let json = repair::strings(error.get());
    serde_json::from_str(&json).unwrap_or(json)
}

fn has_entries(list: &RawField) -> bool {
    list.as_ref().is_some_and(|list| list.get() != "[]")
}

/// The JSON fields of everything that a worker and its node send to each other. A missing or null field is `None`.
#[derive(Deserialize)]
struct LineFields {
    #[serde(rename = "type")]
    kind: Option<String>,
    id: Option<String>,
    ids: Option<Vec<String>>,
    error: RawField,
    // To the worker.
    attempt: Option<u32>,
    life: Option<u32>,
    redelivered: Option<bool>,
    payload: Option<String>,
    payload_base64: Option<String>,
    headers: Option<Headers>,
    asked: Option<bool>,
    key: RawField,
    tenant: RawField,
    handling_timeout_ms: RawField,
    last_attempt: RawField,
    // In both directions.
    prefetch: Option<u32>,
    state: RawField,
    state_base64: RawField,
    // From the worker.
    starts: Option<bool>,
    concurrency: Option<u32>,
    reply: RawField,
    reply_base64: RawField,
    drop_large_reply: RawField,
    retry: RawField,
    retry_after_ms: RawField,
    delete_state: RawField,
    send: RawField,
}

impl LineFields {
    fn parse(line: &[u8]) -> Result<Self, String> {
        let line = without_bom(line);
        // Requires a JSON object, because serde would also fill the struct from an array.
        if line.trim_ascii_start().first() != Some(&b'{') {
            return Err("this is no JSON object".into());
        }
        from_json(line).map_err(|error| format!("this line cannot be read: {error}"))
    }
}

/// Reads JSON. Bad bytes in a [`RawField`] or an unknown field do not keep the other fields from being read.
pub(super) fn from_json<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    // One check of the whole line is faster than one for each of its strings.
    let read = str::from_utf8(json).map_or_else(|_| serde_json::from_slice(json), serde_json::from_str);
    read.or_else(|_| serde_json::from_str(&repair::mark_bad_bytes(json)))
}

fn missing(field: &str) -> String {
    format!("there is no \"{field}\"")
}

fn unknown(kind: Option<&str>) -> String {
    match kind {
        Some(kind) => format!("unknown type {:?}", kind.chars().take(64).collect::<String>()),
        None => missing("type"),
    }
}

fn some(id: Option<String>, ids: Option<Vec<String>>) -> Result<Vec<String>, String> {
    match (id, ids) {
        (Some(id), None) => Ok(vec![id]),
        (None, Some(ids)) if !ids.is_empty() => Ok(ids),
        (None, _) => Err(missing("id")),
        (Some(_), Some(_)) => Err("both \"id\" and \"ids\": expected one of them".into()),
    }
}

pub(super) fn bytes(
    what: &str,
    text: Option<String>,
    base64: Option<String>,
    most: usize,
) -> Result<Option<Payload>, String> {
    let found = match (text, base64) {
        (None, None) => return Ok(None),
        (Some(text), None) => text.into_bytes().into(),
        (None, Some(base64)) => Payload::from_base64(&base64)?,
        (Some(_), Some(_)) => return Err(format!("both \"{what}\" and \"{what}_base64\": expected one of them")),
    };
    if found.len() > most {
        return Err(format!("a {what} of {} bytes: expected at most {most}", found.len()));
    }
    Ok(Some(found))
}

/// Truncates an oversized reply to `MAX_PAYLOAD + 1` bytes. The cluster drops any reply above `MAX_PAYLOAD` and gives
/// the waiting sender an error. One excess byte is enough to cause that, so the rest need not be transferred.
fn cut(reply: Payload) -> Payload {
    if reply.len() > MAX_PAYLOAD {
        reply.bytes()[..=MAX_PAYLOAD].to_vec().into()
    } else {
        reply
    }
}

/// Appends a line with its end.
pub(super) fn write(line: &impl Serialize, to: &mut Vec<u8>) {
    let start = to.len();
    // This cannot fail, because all keys are strings and the target is a vector.
    serde_json::to_writer(&mut *to, line).expect("a line that can be written");
    if !to[start..].is_ascii() {
        let json = String::from_utf8(to.split_off(start)).expect("JSON is UTF-8");
        to.extend_from_slice(escape_line_ends(json).as_bytes());
    }
    to.push(b'\n');
}

struct MessageLine<'m> {
    message: &'m Message,
    details: MessageDetails,
    key: Option<&'m str>,
    state: Option<&'m Payload>,
    tenant: Option<&'m str>,
    handling_timeout: Option<Duration>,
    prefetch: Option<u32>,
}

impl<'m> MessageLine<'m> {
    fn of(message: &'m Message) -> Self {
        Self {
            message,
            details: MessageDetails::default(),
            key: None,
            state: None,
            tenant: None,
            handling_timeout: None,
            prefetch: None,
        }
    }

    /// Writes the JSON fields of the message. A flag is left out if it is false.
    fn write_fields<M: SerializeMap>(&self, line: &mut M) -> Result<(), M::Error> {
        let Message {
            id,
            attempt,
            life,
            payload,
            headers,
        } = self.message;
        let MessageDetails {
            asked,
            redelivered,
            last_attempt,
        } = &self.details;
        line.serialize_entry("type", "message")?;
        line.serialize_entry("id", id)?;
        line.serialize_entry("attempt", attempt)?;
        line.serialize_entry("life", life)?;
        write_bytes(line, ["payload", "payload_base64"], payload)?;
        line.serialize_entry("headers", headers)?;
        if *redelivered {
            line.serialize_entry("redelivered", redelivered)?;
        }
        if *asked {
            line.serialize_entry("asked", asked)?;
        }
        if let Some(key) = self.key {
            line.serialize_entry("key", key)?;
        }
        if let Some(state) = self.state {
            write_bytes(line, ["state", "state_base64"], state)?;
        }
        if let Some(tenant) = self.tenant {
            line.serialize_entry("tenant", tenant)?;
        }
        if let Some(timeout) = self.handling_timeout {
            line.serialize_entry("handling_timeout_ms", &timeout.as_millis())?;
        }
        if let Some(prefetch) = &self.prefetch {
            line.serialize_entry("prefetch", prefetch)?;
        }
        if *last_attempt {
            line.serialize_entry("last_attempt", last_attempt)?;
        }
        Ok(())
    }
}

impl Serialize for MessageLine<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut line = serializer.serialize_map(None)?;
        self.write_fields(&mut line)?;
        line.end()
    }
}

impl Serialize for ToWorker {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut line = serializer.serialize_map(None)?;
        match self {
            Self::Message(message) => MessageLine::of(message).write_fields(&mut line)?,
            Self::Cancel { id } => {
                line.serialize_entry("type", "cancel")?;
                line.serialize_entry("id", id)?;
            }
            Self::Withdraw { id } => write_about(&mut line, "withdraw", std::slice::from_ref(id))?,
            Self::Stop => line.serialize_entry("type", "stop")?,
            Self::Error { error } => {
                line.serialize_entry("type", "error")?;
                line.serialize_entry("error", error)?;
            }
        }
        line.end()
    }
}

impl Serialize for FromWorker {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut line = serializer.serialize_map(None)?;
        match self {
            Self::Ready {
                starts,
                prefetch,
                concurrency,
            } => {
                line.serialize_entry("type", "ready")?;
                line.serialize_entry("starts", starts)?;
                if let Some(prefetch) = prefetch {
                    line.serialize_entry("prefetch", prefetch)?;
                }
                if let Some(concurrency) = concurrency {
                    line.serialize_entry("concurrency", concurrency)?;
                }
            }
            Self::Started { id } => write_about(&mut line, "started", std::slice::from_ref(id))?,
            Self::Progress { id } => write_about(&mut line, "progress", std::slice::from_ref(id))?,
            Self::Done { ids, reply } => {
                write_about(&mut line, "done", ids)?;
                write_reply(&mut line, reply.as_ref())?;
            }
            Self::DoneWith { id, effects: all } => {
                write_about(&mut line, "done", std::slice::from_ref(id))?;
                write_reply(&mut line, all.reply.as_ref())?;
                effects::write(&mut line, all)?;
            }
            Self::RetryAfter { id, error, after } => {
                write_about(&mut line, "failed", std::slice::from_ref(id))?;
                line.serialize_entry("error", error)?;
                line.serialize_entry("retry_after_ms", &effects::millis(*after))?;
            }
            Self::Failed { id, error, retry } => {
                write_about(&mut line, "failed", std::slice::from_ref(id))?;
                line.serialize_entry("error", error)?;
                line.serialize_entry("retry", retry)?;
            }
            Self::Returned { ids } => write_about(&mut line, "returned", ids)?,
        }
        line.end()
    }
}

fn write_about<M: SerializeMap>(line: &mut M, kind: &str, ids: &[String]) -> Result<(), M::Error> {
    line.serialize_entry("type", kind)?;
    match ids {
        [id] => line.serialize_entry("id", id),
        ids => line.serialize_entry("ids", ids),
    }
}

fn write_reply<M: SerializeMap>(line: &mut M, reply: Option<&Payload>) -> Result<(), M::Error> {
    match reply {
        Some(reply) if reply.len() > MAX_PAYLOAD => {
            line.serialize_entry("reply_base64", &cut(reply.clone()).to_base64())?;
            line.serialize_entry("drop_large_reply", &true)
        }
        Some(reply) => write_compactly(line, ["reply", "reply_base64"], reply),
        None => Ok(()),
    }
}

/// Writes bytes as a JSON text field, or as a base64 field if that is shorter. Text with many escapes can be much
/// longer than base64, and could exceed the line length that nodes accept.
pub(super) fn write_compactly<M: SerializeMap>(
    line: &mut M,
    names: [&str; 2],
    bytes: &Payload,
) -> Result<(), M::Error> {
    if grows_in_json(bytes.bytes()) {
        return line.serialize_entry(names[1], &bytes.to_base64());
    }
    write_bytes(line, names, bytes)
}

/// Writes bytes as text if they are UTF-8, or else as base64.
fn write_bytes<M: SerializeMap>(line: &mut M, [text, base64]: [&str; 2], bytes: &Payload) -> Result<(), M::Error> {
    match std::str::from_utf8(bytes.bytes()) {
        Ok(found) => line.serialize_entry(text, found),
        Err(_) => line.serialize_entry(base64, &bytes.to_base64()),
    }
}

/// Whether a text is longer in JSON than in base64. A control character takes six bytes.
fn grows_in_json(bytes: &[u8]) -> bool {
    let escaped: usize = bytes
        .iter()
        .map(|byte| match byte {
            b'"' | b'\\' => 1,
            0..0x20 => 5,
            _ => 0,
        })
        .sum();
    escaped > bytes.len() / 3
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(payload: Payload) -> Message {
        let headers = Headers::from([("k".into(), "v".into())]);
        Message {
            id: "m\"1".into(),
            attempt: 2,
            life: 1,
            payload,
            headers,
        }
    }

    fn written(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut line = Vec::new();
        write(&mut line);
        String::from_utf8(line).unwrap()
    }

    #[test]
    fn every_line_is_read_as_it_was_written() {
        let id = || "a".to_owned();
        for value in [
            FromWorker::Ready {
                starts: true,
                prefetch: Some(7),
                concurrency: Some(2),
            },
            FromWorker::Ready {
                starts: false,
                prefetch: None,
                concurrency: None,
            },
            FromWorker::Started { id: id() },
            FromWorker::Progress { id: id() },
            FromWorker::Done {
                ids: vec![id()],
                reply: Some("yes".into()),
            },
            FromWorker::Done {
                ids: vec![id()],
                reply: Some(vec![0xff, 0].into()),
            },
            FromWorker::Done {
                ids: vec![id(), "b".into()],
                reply: None,
            },
            FromWorker::Failed {
                id: id(),
                error: "no".into(),
                retry: false,
            },
            FromWorker::Returned {
                ids: vec![id(), "b".into()],
            },
            FromWorker::RetryAfter {
                id: id(),
                error: "busy".into(),
                after: Duration::from_secs(30),
            },
        ] {
            let line = written(|to| value.write(to));
            assert_eq!(FromWorker::parse(line.trim_end().as_bytes()), Ok(value), "{line}");
        }
        for value in [
            ToWorker::Message(message("text\n\u{1}".into())),
            ToWorker::Message(message(vec![0xff].into())),
            ToWorker::Message(message(Payload::default())),
            ToWorker::Stop,
            ToWorker::Withdraw { id: id() },
            ToWorker::Error { error: "no".into() },
        ] {
            let line = written(|to| value.write(to));
            assert_eq!(line.matches('\n').count(), 1, "{line}");
            assert_eq!(ToWorker::parse(line.trim_end().as_bytes()), Ok(value), "{line}");
        }
    }

    #[test]
    fn the_largest_reply_fits_into_a_line_whatever_is_in_it() {
        for byte in [b'x', b'\\', 1, 0xff] {
            let value = FromWorker::Done {
                ids: vec!["a".repeat(256)],
                reply: Some(vec![byte; MAX_PAYLOAD].into()),
            };
            let mut line = Vec::new();
            value.write(&mut line);
            assert!(line.len() <= crate::worker::MAX_LINE, "{byte}: {}", line.len());
            assert_eq!(FromWorker::parse(&line), Ok(value));
        }
    }

    #[test]
    fn a_message_looks_as_documented() {
        let line = written(|to| ToWorker::Message(message("hello".into())).write(to));
        let expected = r#"{"type":"message","id":"m\"1","attempt":2,"life":1,"payload":"hello","headers":{"k":"v"}}"#;
        assert_eq!(line.trim_end(), expected);
        let line = written(|to| ToWorker::Message(message(vec![0xff, 0xfe].into())).write(to));
        assert!(
            line.contains(r#""payload_base64":"//4=""#) && !line.contains(r#""payload":"#),
            "{line}"
        );
    }

    #[test]
    fn missing_fields_get_their_defaults_and_unknown_ones_are_ignored() {
        let read = |line: &str| FromWorker::parse(line.as_bytes()).unwrap();
        assert_eq!(
            read(r#"{"type":"ready"}"#),
            FromWorker::Ready {
                starts: false,
                prefetch: None,
                concurrency: None
            }
        );
        let failed = FromWorker::Failed {
            id: "a".into(),
            error: String::new(),
            retry: true,
        };
        assert_eq!(
            read(r#"{"id":"a","mood":[{"x":1}],"type":"failed","retry":null}"#),
            failed
        );
        let done = FromWorker::Done {
            ids: vec!["a".into()],
            reply: None,
        };
        assert_eq!(read(r#" {"type":"done","id":"a","reply":null}"#), done);
    }

    #[test]
    fn an_invalid_line_is_refused_with_a_reason() {
        let long = format!(
            r#"{{"type":"done","id":"a","reply":"{}"}}"#,
            "x".repeat(MAX_PAYLOAD + 1)
        );
        for (line, expected) in [
            ("hello", "no JSON object"),
            ("[\"ready\"]", "no JSON object"),
            ("{\"type\":\"ready\"", "cannot be read"),
            ("{}", "no \"type\""),
            (r#"{"type":"dance"}"#, "unknown type \"dance\""),
            (r#"{"type":"ready","prefetch":0}"#, "at least 1"),
            (r#"{"type":"ready","prefetch":-1}"#, "cannot be read"),
            (r#"{"type":"started"}"#, "no \"id\""),
            (r#"{"type":"done","ids":[]}"#, "no \"id\""),
            (r#"{"type":"done","id":"a","ids":["b"]}"#, "both \"id\" and \"ids\""),
            (r#"{"type":"done","ids":["a","b"],"reply":"x"}"#, "expected one id"),
            (&long, "at most 1048576"),
            (r#"{"type":"stop"}"#, "unknown type"),
        ] {
            let why = FromWorker::parse(line.as_bytes()).unwrap_err();
            assert!(why.contains(expected), "{}: {why}", &line[..line.len().min(80)]);
        }
    }

    #[test]
    fn a_result_line_with_an_invalid_field_counts_as_a_failed_attempt() {
        for (kind, fields, expected) in [
            ("done", r#""reply":{"ok":true}"#, "expected a string"),
            ("done", r#""reply_base64":5"#, "expected a string"),
            ("done", r#""reply_base64":"?""#, "not base64"),
            ("done", r#""reply":"x","reply_base64":"eA==""#, "both \"reply\""),
            ("done", r#""drop_large_reply":1"#, "expected a boolean"),
            ("failed", r#""error":{"code":5}"#, r#"{"code":5}"#),
            ("failed", r#""retry":"no""#, "expected a boolean"),
        ] {
            let line = format!(r#"{{"type":"{kind}","id":"a",{fields}}}"#);
            let Ok(FromWorker::Failed { error, retry, .. }) = FromWorker::parse(line.as_bytes()) else {
                panic!("{line} is no failure")
            };
            assert!(error.contains(expected), "{error}");
            assert_eq!(retry, kind == "failed");
        }
    }

    #[test]
    fn the_line_ends_of_unicode_are_escaped() {
        let value = ToWorker::Message(message("é\u{85}\\\u{2028}\u{2029}".into()));
        let line = written(|to| value.write(to));
        assert!(line.contains(r"é\u0085\\\u2028\u2029"), "{line}");
        assert_eq!(ToWorker::parse(line.as_bytes()), Ok(value));
    }
}
