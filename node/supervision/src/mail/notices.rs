//! Sends one message about each dead letter to the mailbox that `on_dead_letter` names, and one about each end of a
//! flow to the mailbox that `then` names. That mailbox is the *target*.
//!
//! A new dead letter or an ended flow *owes* its notice. The target takes the notices that it is owed whenever it changes and has room.
//! That is usually in the same command. So a full or missing target needs no timer, and holds up nothing.
//! Only if the whole cluster is overfull does the target look again after a time.

use std::fmt::{Display, Write};

use pando_protocol::ids::Path;
use pando_protocol::mail::{Payload, Shown};

use super::context::Mail;
use super::{Content, DeadLetter, Mailbox, MessageLabel, SenderId, TenantName};
use crate::state::agenda::FollowUp;
use crate::state::flows::{Flow, FlowEnd};

/// A notice leaves out a larger payload. Escapes can make a text six times as long, and the notice must still be a
/// valid message.
const QUOTED_PAYLOAD: usize = 64 << 10;
/// Writing this many bytes of a notice counts as one unit of a command's work.
const BYTES_A_UNIT: usize = 128;
/// The notice of a flow usually fits into this many bytes.
const USUAL_BYTES: usize = 256;

impl Mail<'_> {
    /// Enqueues the notices that wait for `target`, while it has room. Returns `true` if it stopped early because one
    /// command may do only a limited amount of work.
    pub(super) fn take_notices(&mut self, target: &Path) -> bool {
        while let Some(source) = self.cluster.index.mailboxes.first_source(target).cloned() {
            if !self.cluster.mail[target].takes_notices() || self.cluster.is_overfull() {
                return false;
            }
            if self.is_step_over() {
                return true;
            }
            // The index is behind if this command has changed the source too.
            if self.cluster.mailbox(&source).and_then(Mailbox::owes_notices_to) == Some(target) {
                self.send_first_notice(&source, target);
            }
            self.index_mailbox(&source);
        }
        while let Some(flow) = self.cluster.flows.first_owing(target) {
            if !self.cluster.mail[target].takes_notices() || self.cluster.is_overfull() {
                return false;
            }
            if self.is_step_over() {
                return true;
            }
            self.send_flow_notice(flow, target);
        }
        false
    }

    /// Whether notices wait for `target` only because the cluster is overfull.
    pub(super) fn do_notices_lack_memory(&self, target: &Path) -> bool {
        self.cluster.is_overfull()
            && (self.cluster.index.mailboxes.first_source(target).is_some()
                || self.cluster.flows.first_owing(target).is_some())
            && self.cluster.mail[target].takes_notices()
    }

    fn send_first_notice(&mut self, source: &Path, target: &Path) {
        let mailbox = self.mailbox(source);
        let Some(letter) = mailbox.owed_notices.remove_min() else {
            return;
        };
        let payload = notice(source, letter, &mailbox.dead[&letter]);
        self.enqueue_notice(target, payload, None, SenderId::NOTICES);
    }

    fn send_flow_notice(&mut self, number: u64, target: &Path) {
        let (payload, tenant, sender) = self.cluster.flows.edit(number, |flow| {
            let end = flow.owed.remove(0);
            (
                flow_notice(flow, end),
                flow.tenant.clone(),
                SenderId::of_tree(&flow.origin),
            )
        });
        self.enqueue_notice(target, payload, tenant, sender);
        self.agenda.add(FollowUp::ReviewFlow(number));
    }

    fn enqueue_notice(&mut self, target: &Path, payload: Payload, tenant: TenantName, sender: SenderId) {
        *self.work += 1 + payload.len() / BYTES_A_UNIT;
        let now = self.now();
        let label = MessageLabel {
            tenant,
            ..MessageLabel::default()
        };
        let content = Content::new(payload, label, now, self.wall).sent_by(Some(sender));
        let number = self.next_number(&self.cluster.mail[target], 1);
        self.use_numbers(target, number);
        let mailbox = self.mailbox(target);
        mailbox.enqueue(number, content);
        mailbox.enqueue_rate.count(now);
    }

    /// Updates the index for one mailbox. If that mailbox has begun to owe notices, their target is reviewed.
    pub(super) fn index_mailbox(&mut self, path: &Path) {
        let mailbox = self.cluster.mail.get(path).map(AsRef::as_ref);
        if let Some(target) = self.cluster.index.mailboxes.update(path, mailbox) {
            self.mail_changed(&target);
        }
    }
}

impl Mailbox {
    /// Whether the mailbox is open and below its limits. The size of the next notice does not matter, or a large one
    /// could hold up all others for ever. Nor do the flows that began here, which may wait for these very notices.
    pub fn takes_notices(&self) -> bool {
        let load = self.own_load();
        self.closed.is_none()
            && load.messages < u64::from(self.spec.max_messages)
            && load.bytes - self.flows.load.bytes < self.spec.max_bytes
    }
}

/// The JSON of a notice. It is written by hand, because all builds must agree on its bytes.
fn notice(mailbox: &Path, number: u64, letter: &DeadLetter) -> Payload {
    let content = &letter.content;
    let record = &letter.failure_record;
    let shown = (content.payload.len() <= QUOTED_PAYLOAD).then(|| content.payload.shown());
    let (text, base64) = match &shown {
        Some(Shown::Text(text)) => (Some(text.as_str()), None),
        Some(Shown::Base64(text)) => (None, Some(text.as_str())),
        None => (None, None),
    };
    let headers = content.label().headers.iter();
    let headers = object(headers.map(|(name, value)| (name.as_str(), Value::Text(value))));
    let id = content.shown_id(number);
    let fields = [
        ("mailbox", Value::Text(mailbox.as_str())),
        ("id", Value::Text(&id)),
        ("key", optional(content.label().key.as_deref())),
        ("life", Value::Json(&record.life)),
        ("cause", Value::Text(letter.kind.as_str())),
        ("why", Value::Text(&letter.why)),
        ("attempts", Value::Json(&record.ended_attempts())),
        ("last_error", optional(record.last_error())),
        ("died", Value::Json(&letter.wall)),
        ("headers", Value::Json(&headers)),
        ("payload", optional(text)),
        ("payload_base64", optional(base64)),
    ];
    object(fields).into_bytes().into()
}

/// The JSON of the notice about one end of a flow.
fn flow_notice(flow: &Flow, end: FlowEnd) -> Payload {
    let fields = [
        ("mailbox", Value::Text(flow.origin.as_str())),
        ("id", Value::Text(&flow.id)),
        ("key", optional(flow.key.as_deref())),
        ("tenant", optional(flow.tenant.as_deref())),
        ("done", Value::Json(&end.counts.done)),
        ("dead", Value::Json(&end.counts.dead)),
        ("removed", Value::Json(&end.counts.removed)),
        ("cancelled", Value::Json(&end.is_cancelled)),
        ("life", Value::Json(&end.life)),
        ("began", Value::Json(&flow.began)),
        ("ended", Value::Json(&end.wall)),
    ];
    object(fields).into_bytes().into()
}

/// The value of a field.
enum Value<'v> {
    Text(&'v str),
    /// Something that is displayed as valid JSON, such as a number.
    Json(&'v dyn Display),
}

fn optional(text: Option<&str>) -> Value<'_> {
    text.map_or(Value::Json(&"null"), Value::Text)
}

fn object<'f>(fields: impl IntoIterator<Item = (&'f str, Value<'f>)>) -> String {
    let mut json = String::with_capacity(USUAL_BYTES);
    json.push('{');
    for (name, value) in fields {
        if json.len() > 1 {
            json.push(',');
        }
        quote(name, &mut json);
        json.push(':');
        match value {
            Value::Text(text) => quote(text, &mut json),
            Value::Json(value) => _ = write!(json, "{value}"),
        }
    }
    json.push('}');
    json.shrink_to_fit();
    json
}

fn quote(text: &str, json: &mut String) {
    json.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => json.extend(['\\', character]),
            // Some readers end a line at the last three.
            '\0'..='\u{1f}' | '\u{85}' | '\u{2028}' | '\u{2029}' => _ = write!(json, "\\u{:04x}", u32::from(character)),
            _ => json.push(character),
        }
    }
    json.push('"');
}
