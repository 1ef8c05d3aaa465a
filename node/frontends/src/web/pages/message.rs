//! Renders the page of one message or dead letter, with its attempts.

use maud::{Html, html};
use pando_protocol::ids::Path;
use pando_protocol::keyed::Marks;
use pando_protocol::mail::{AttemptRow, Headers, MessageStage, MessageStatus, Payload, Requester, Shown, Treatment};
use pando_protocol::rejection::Rejection;
use pando_protocol::{human, safe_text};
use pando_supervision::mail::report;
use pando_supervision::mail::{State, main_line};

use super::{PageContent, PageVisit, flow, keys, scheduled};
use crate::web::action::PageAction;
use crate::web::address::PageAddress;
use crate::web::widgets::{
    PageTone, ago, badge, card, counted, excerpt, member_link, output, sentence, shortened, size, standard_error,
    variant_name,
};

/// A longer payload is cut.
const PAYLOAD_BYTES: usize = 64 << 10;

/// Links use the number, because a sender may use an id again.
pub fn link(mailbox: &Path, number: u64, id: &str) -> Html {
    html! { a href=(PageAddress::at("message", mailbox).with("number", number)) { (excerpt(id)) } }
}

/// The buttons of a message that waits. A message that a worker holds has none.
pub fn buttons(path: &Path, number: u64, visit: &PageVisit) -> Html {
    let mailbox = visit.survey.cluster.mailbox(path);
    let message = mailbox.and_then(|mailbox| mailbox.messages.get(number));
    let action = |treatment| PageAction::Message(path.clone(), number, treatment);
    let treatments: &[Treatment] = match message.map(|message| &message.state) {
        None | Some(State::Held(_)) => &[],
        Some(State::Delayed(_) | State::Again | State::Culprit | State::LastAttempt) => {
            &[Treatment::Retry, Treatment::Purge]
        }
        Some(_) => &[Treatment::Purge],
    };
    html! {
        @if treatments.iter().any(|treatment| action(*treatment).is_allowed(&visit.caller)) {
            div.buttons { @for treatment in treatments { (action(*treatment).button(visit)) } }
        }
    }
}

pub fn page(visit: &PageVisit) -> Result<PageContent, Rejection> {
    let path = visit.address.path()?;
    let cluster = &visit.survey.cluster;
    let number = visit.address.required::<u64>("number")?;
    let id = format!("#{number}");
    let mailbox = html! {
        dt { "Mailbox" } dd { a href=(PageAddress::at("mailbox", &path)) { (path) } }
        (flow::fact(&path, number, &visit.survey))
    };
    let mut status = report::status(cluster, &path, &id, &Requester::Operator)?;
    // If a flow has begun without an id, the status and the cancel of this number are those of the whole flow.
    if let Some(first) = status.take_if(|status| status.flow.is_some())
        && !flow::has_page(&path, &first, &visit.survey)
    {
        return flow::page(&path, &id, visit);
    }
    let stage = status.as_ref().map(|status| status.stage);
    if let Some(status) = status.filter(has_result_page) {
        return Ok(result_page(&path, &status, &mailbox));
    }
    let Ok(mut letter) = report::dead_letter(cluster, &path, &id) else {
        let mut message = report::message(cluster, &path, &id)?;
        let marks = Marks::take_from(&mut message.headers);
        let title = format!("Message {}", excerpt(&message.id));
        let body = html! {
            div.head {
                h1 { (title) } (badge(PageTone::Quiet, &variant_name(message.state)))
                (buttons(&path, message.number, visit))
                @if stage == Some(MessageStage::Running) {
                    div.buttons { (PageAction::CancelMessage(path.clone(), message.number).button(visit)) }
                }
            }
            div.card { dl.facts {
                (mailbox)
                dt { "Sent" } dd { (ago(message.enqueued)) }
                @if let Some(due) = message.due { dt { "Due" } dd { (scheduled::moment(due)) } }
                (marked(&path, &marks))
                (headers(&message.headers))
            } }
            (content("Payload", &message.payload, message.payload_base64.as_deref(), message.bytes))
            (attempts(&message.attempts, message.attempts_left_out))
        };
        return Ok(PageContent::new("Mailboxes", title, body));
    };
    let marks = Marks::take_from(&mut letter.headers);
    let title = format!("Dead letter {}", excerpt(&letter.id));
    let body = html! {
        div.head {
            h1 { (title) } (badge(PageTone::Bad, &variant_name(letter.cause)))
            div.buttons {
                @if !visit.survey.mailbox(&path)?.closed { (PageAction::Redrive(path.clone()).button(visit)) }
                (PageAction::PurgeDead(path.clone()).button(visit))
            }
        }
        div.card { dl.facts {
            dt { "Why" } dd {
                @let (first, rest) = letter.why.split_once('\n').unwrap_or((&letter.why, ""));
                (sentence(first)) (output(rest))
            }
            (mailbox)
            dt { "Sent" } dd { (ago(letter.enqueued)) }
            dt { "Died" } dd { (ago(letter.died)) }
            (marked(&path, &marks))
            (headers(&letter.headers))
        } }
        (content("Payload", &letter.payload, letter.payload_base64.as_deref(), letter.bytes))
        @if let Some(state) = &marks.state { (bytes_card("State that it met", state)) }
        (attempts(&letter.attempts, letter.attempts_left_out))
    };
    Ok(PageContent::new("Mailboxes", title, body))
}

/// Whether the message is done or cancelled, and the mailbox still has its content.
pub fn has_result_page(status: &MessageStatus) -> bool {
    matches!(status.stage, MessageStage::Done | MessageStage::Cancelled) && status.payload.is_some()
}

pub fn stage_badge(stage: MessageStage) -> Html {
    let tone = match stage {
        MessageStage::Done => PageTone::Good,
        MessageStage::Dead => PageTone::Bad,
        _ => PageTone::Quiet,
    };
    badge(tone, stage.as_str())
}

fn result_page(path: &Path, status: &MessageStatus, mailbox: &Html) -> PageContent {
    let title = format!("Message {}", excerpt(&status.id));
    let body = html! {
        div.head { h1 { (title) } (stage_badge(status.stage)) }
        div.card { dl.facts {
            (mailbox)
            @if let Some(sent) = status.sent { dt { "Sent" } dd { (ago(sent)) } }
            @if let Some(ended) = status.ended { dt { "Ended" } dd { (ago(ended)) } }
            dt { "Attempts" } dd { (status.attempts) }
            @if let Some(worker) = &status.worker { dt { "Worker" } dd { (member_link(worker)) } }
            @if status.key.is_some() { dt { "Key" } dd { (keys::link(path, status.key.as_deref())) } }
            (tenant(status.tenant.as_deref()))
            @if status.is_reply_dropped { dt { "Reply" } dd { "It was too large to keep." } }
            (headers(&status.headers))
        } }
        @if let Some(payload) = &status.payload { (bytes_card("Payload", payload)) }
        @if let Some(reply) = &status.reply { (bytes_card("Reply", reply)) }
        (attempts(&status.failures, status.failures_left_out))
    };
    PageContent::new("Mailboxes", title, body)
}

fn marked(mailbox: &Path, marks: &Marks) -> Html {
    html! {
        @if marks.key.is_some() { dt { "Key" } dd { (keys::link(mailbox, marks.key.as_deref())) } }
        (tenant(marks.tenant.as_deref()))
        @if let Some(expires) = marks.expires { dt { "Expiry" } dd { (scheduled::moment(expires)) } }
    }
}

pub fn tenant(name: Option<&str>) -> Html {
    html! { @if let Some(name) = name { dt { "Tenant" } dd { (excerpt(name)) } } }
}

pub fn bytes_card(title: &str, payload: &Payload) -> Html {
    let bytes = payload.len() as u64;
    match payload.shown() {
        Shown::Text(text) => content(title, &text, None, bytes),
        Shown::Base64(encoded) => content(title, "", Some(&encoded), bytes),
    }
}

fn headers(headers: &Headers) -> Html {
    html! {
        @for (name, value) in headers {
            dt { "Header" } dd { samp { (safe_text::one_line(name)) ": " (safe_text::one_line(value)) } }
        }
    }
}

/// A card with a payload or a state.
pub fn content(title: &str, text: &str, base64: Option<&str>, bytes: u64) -> Html {
    let shown = base64.unwrap_or(text);
    let remark = html! {
        span.muted {
            (size(bytes))
            @if base64.is_some() { ", shown as base64" }
            @if shown.len() > PAYLOAD_BYTES { ". This is the beginning; the command line shows all of it." }
        }
    };
    let indented = Some(shown)
        .filter(|text| base64.is_none() && text.len() <= PAYLOAD_BYTES)
        .and_then(indented_json);
    let remark = html! { @if indented.is_some() { span.chip { "JSON, indented" } } (remark) };
    card(
        title,
        remark,
        output(&indented.map_or_else(|| shortened(shown, PAYLOAD_BYTES), Into::into)),
    )
}

fn headline(error: &str) -> &str {
    main_line(error).unwrap_or("The attempt has failed")
}

/// Only the white space changes. A parser would reorder the keys and round large numbers.
fn indented_json(text: &str) -> Option<String> {
    /// Deeper levels are not indented further, so that the text grows by a bounded factor.
    const LEVELS: usize = 12;
    if !text.trim_start().starts_with(['{', '[']) || serde_json::from_str::<serde::de::IgnoredAny>(text).is_err() {
        return None;
    }
    let mut result = String::new();
    let mut depth = 0;
    let mut last = ' ';
    let mut is_quoted = false;
    let mut is_escaped = false;
    for next in text.chars() {
        if is_quoted {
            is_quoted = is_escaped || next != '"';
            is_escaped = !is_escaped && next == '\\';
        } else if next.is_whitespace() {
            continue;
        } else {
            let has_opened = matches!(last, '{' | '[');
            let closes = matches!(next, '}' | ']');
            depth = depth + usize::from(has_opened) - usize::from(closes);
            if has_opened != closes || last == ',' {
                result.extend(["\n", &"  ".repeat(depth.min(LEVELS))]);
            } else if last == ':' {
                result.push(' ');
            }
            is_quoted = next == '"';
            last = next;
        }
        result.push(next);
    }
    Some(result)
}

fn attempts(attempts: &[AttemptRow], left_out: u32) -> Html {
    let remark =
        html! { @if left_out > 0 { span.muted { (counted(left_out, "more is", "more are")) " no longer kept" } } };
    let list = html! {
        ol.timeline { @for attempt in attempts.iter().rev() {
            li.bad[attempt.charged] {
                @let is_block = attempt.why.trim_end().contains('\n');
                p { strong { (sentence(if is_block { headline(&attempt.why) } else { &attempt.why })) } }
                p.muted {
                    (ago(attempt.ended)) " · " (variant_name(attempt.how))
                    " after " (human::millis(attempt.ended.saturating_sub(attempt.began)))
                    " · " (member_link(&attempt.worker)) " on " (attempt.node) ", run " (attempt.incarnation)
                    @if attempt.life > 1 { " · after redrive " (attempt.life - 1) }
                    " · charged to " (attempt.payer)
                }
                @if is_block { (output(&attempt.why)) }
                (standard_error(&attempt.stderr))
            }
        } }
    };
    html! { @if !attempts.is_empty() { (card("Attempts", remark, list)) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_indented_without_a_change_to_its_order_numbers_or_texts() {
        let text = r#"{"z":12345678901234567890123, "a":[1,{},"x, \"{y}\\"]}"#;
        let expected =
            "{\n  \"z\": 12345678901234567890123,\n  \"a\": [\n    1,\n    {},\n    \"x, \\\"{y}\\\\\"\n  ]\n}";
        assert_eq!(indented_json(text).unwrap(), expected);
        assert_eq!([indented_json("{\"a\":"), indented_json("17")], [None, None]);
    }
}
