//! Renders the keys of a mailbox, and the page of one key with its state.

use maud::{Html, html};
use pando_protocol::ids::Path;
use pando_protocol::keyed::{KeyRow, KeySummary, Marks};
use pando_protocol::mail::Headers;
use pando_protocol::rejection::Rejection;
use pando_supervision::mail::report;

use super::mailboxes::SHOWN;
use super::{PageContent, PageVisit, message};
use crate::web::action::PageAction;
use crate::web::address::PageAddress;
use crate::web::widgets::{PAGE_ROWS, PageTone, badge, card, excerpt, figure, number, size, table};

/// The link to a key. It is empty for a message without one.
pub fn link(mailbox: &Path, key: Option<&str>) -> Html {
    html! { @if let Some(key) = key { a href=(PageAddress::at("key", mailbox).with("key", key)) { (excerpt(key)) } } }
}

/// The link to the key in the headers of a row.
pub fn link_of(mailbox: &Path, headers: &Headers) -> Html {
    link(mailbox, Marks::take_from(&mut headers.clone()).key.as_deref())
}

/// The first keys, for the page of a mailbox. It is empty if the mailbox has none.
pub fn first(path: &Path, visit: &PageVisit) -> Result<Html, Rejection> {
    let (rows, _) = report::keys(&visit.survey.cluster, path, "", SHOWN as u32, false)?;
    let all = html! { a href=(PageAddress::at("keys", path)) { "All keys" } };
    Ok(html! { @if !rows.is_empty() { (card("Keys", all, key_table(path, &rows, visit))) } })
}

/// A mailbox may have millions of keys, so a page begins after a key and has no number.
pub fn list_page(visit: &PageVisit) -> Result<PageContent, Rejection> {
    let path = visit.address.path()?;
    let after = visit.address.exact("after");
    let (mut rows, summary) = report::keys(&visit.survey.cluster, &path, after, PAGE_ROWS as u32 + 1, false)?;
    let has_more = rows.len() > PAGE_ROWS;
    rows.truncate(PAGE_ROWS);
    let start = PageAddress::at("keys", &path);
    let next = if has_more {
        rows.last().map(|last| start.clone().with("after", &last.key))
    } else {
        None
    };
    let finder = html! {
        form.filter action=(PageAddress::of("key")) {
            input type="hidden" name="path" value=(path);
            input type="search" name="key" placeholder="A whole key" aria-label="A whole key" required;
            button { "Show" }
        }
    };
    let list = html! {
        (key_table(&path, &rows, visit))
        @if has_more || !after.is_empty() {
            nav.pager aria-label="Pages" {
                @if !after.is_empty() { a.button href=(start) { "First" } }
                @if let Some(next) = next { a.button href=(next) { "Next" } }
            }
        }
    };
    let body = html! {
        div.head { h1 { "Keys of " a href=(PageAddress::at("mailbox", &path)) { (path) } } }
        (figures(summary))
        (card("Keys", finder, list))
    };
    Ok(PageContent::new("Mailboxes", format!("Keys of {path}"), body))
}

pub fn page(visit: &PageVisit) -> Result<PageContent, Rejection> {
    let path = visit.address.path()?;
    let key = visit.address.key()?;
    let row = report::key(&visit.survey.cluster, &path, key)?
        .0
        .pop()
        .unwrap_or_default();
    let title = format!("Key {}", excerpt(key));
    let body = html! {
        div.head {
            h1 { (title) }
            @if row.held_by.is_some() { (badge(PageTone::Warning, "blocked")) }
            @if row.bytes.is_some() { div.buttons { (PageAction::DeleteState(path.clone(), key.into()).button(visit)) } }
        }
        div.card { dl.facts {
            dt { "Mailbox" } dd { a href=(PageAddress::at("mailbox", &path)) { (path) } }
            dt { "Messages" } dd { (number(row.messages)) }
            @if row.held_by.is_some() { dt { "Blocked by" } dd { (holder(&path, &row, visit)) } }
            @if row.bytes.is_none() { dt { "State" } dd { "This key has no state." } }
        } }
        @if let Some(bytes) = row.bytes { (message::content("State", &row.state, row.state_base64.as_deref(), bytes)) }
    };
    Ok(PageContent::new("Mailboxes", title, body))
}

fn figures(summary: KeySummary) -> Html {
    html! {
        div.figures {
            (figure("Keys with state", number(summary.states), ""))
            (figure("Size of the state", size(summary.state_bytes), ""))
            (figure("Messages behind another", number(summary.behind), ""))
            (figure("Blocked by dead letters", number(summary.held), ""))
        }
    }
}

fn key_table(path: &Path, rows: &[KeyRow], visit: &PageVisit) -> Html {
    let rows = rows.iter().map(|row| {
        let cells = [
            link(path, Some(&row.key)),
            html! { (number(row.messages)) },
            holder(path, row, visit),
            html! { @if let Some(bytes) = row.bytes { (size(bytes)) } },
            html! { @if row.bytes.is_some() { samp { (excerpt(&row.state)) } } },
        ];
        (row.key.clone(), cells)
    });
    let columns = [
        ("Key", "name"),
        ("Messages", "number"),
        ("Blocked by", ""),
        ("Size", "number wide"),
        ("State", "text wide"),
    ];
    table(
        columns,
        rows,
        "There are no keys here. A message gets one with `pando send --key`.",
    )
}

/// The link to the dead letter that blocks a key.
fn holder(path: &Path, row: &KeyRow, visit: &PageVisit) -> Html {
    let link = |id: &str| Some(message::link(path, visit.survey.cluster.mailbox(path)?.find(id)?, id));
    row.held_by.as_deref().and_then(link).unwrap_or_default()
}
