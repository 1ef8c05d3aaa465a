//! Renders the lines that children wrote: the newest ones live, and the stored ones by a search.

use maud::{Html, html};
use pando_protocol::logs::CONTINUES_MARK;
use pando_protocol::message::{Item, LogLine};
use pando_protocol::rejection::Rejection;
use pando_protocol::{safe_text, timestamp};

use super::{PageContent, PageVisit};
use crate::web::address::PageAddress;
use crate::web::tails::LINES_KEPT;
use crate::web::widgets::{card, filter, member_link, number, sentence};

pub fn page(visit: &PageVisit) -> Result<PageContent, Rejection> {
    let path = visit.address.path()?;
    visit.survey.explain(&path)?;
    if visit.tail.is_none() {
        let why = format!("has too many children for this page: open one of them, or run `pando logs {path} --follow`");
        return Err(Rejection::WrongState { path, why });
    }
    let body = html! {
        h1 { "Log of " (member_link(&path)) }
        div.tall { (lines(visit)) }
        p.muted { "This page follows the newest " (LINES_KEPT) " lines." }
    };
    Ok(PageContent::new("Trees", format!("Log of {path}"), body))
}

pub fn stored_page(visit: &PageVisit) -> Result<PageContent, Rejection> {
    let address = &visit.address;
    let path = visit.address.path()?;
    let found = visit.stored.clone().unwrap_or_default();
    let first = found.end - found.lines.len();
    let neighbours = [
        ("Older", first > 0, first),
        ("Newer", found.end < found.matches, found.end + LINES_KEPT),
    ];
    let lines = html! {
        div #lines role="log" aria-label="Log lines" tabindex="0" {
            @if found.lines.is_empty() { p { span { "No stored line matches." } } }
            @for line in &found.lines { p.stderr[line.is_stderr] { (entry(line, visit.survey.wall)) } }
        }
        @if !found.lines.is_empty() {
            nav.pager aria-label="Pages" {
                span { "Lines " (number(first + 1)) " to " (number(found.end)) " of " (number(found.matches)) }
                @for (label, exists, end) in neighbours {
                    @if exists { a.button href=(address.clone().with("end", end)) { (label) } }
                }
            }
        }
    };
    let body = html! {
        h1 { "Stored log of " (member_link(&path)) }
        @for note in &found.notes { p.banner.warning { (sentence(note)) } }
        div.tall { (card("Log", filter(address, "Search all lines", html! {}), lines)) }
    };
    Ok(PageContent::new("Trees", format!("Stored log of {path}"), body))
}

pub fn lines(visit: &PageVisit) -> Html {
    let text = visit.address.text("text").to_lowercase();
    let matches = |item: &Item| !matches!(item, Item::Log(line) if !line.line.to_lowercase().contains(&text));
    let items: Vec<_> = visit
        .tail
        .iter()
        .flat_map(|tail| &tail.items)
        .filter(|(_, item)| matches(item))
        .collect();
    let body = html! {
        // A screen reader would never finish reading out a busy log.
        div #lines role="log" aria-live="off" aria-label="Log lines" tabindex="0" {
            @if items.is_empty() {
                p { span { @if text.is_empty() { "There are no lines yet." } @else { "No recent line matches." } } }
            }
            @for (key, item) in items {
                @match &**item {
                    Item::Log(line) => { p.stderr[line.is_stderr] data-key=(key) { (entry(line, visit.survey.wall)) } }
                    Item::Note(note) => { p data-key=(key) { span { (safe_text::one_line(note)) } } }
                    Item::Failed(refusal) => { p data-key=(key) { span { (refusal) } } }
                    _ => {}
                }
            }
        }
    };
    let stored = PageAddress::of("stored-log")
        .with("path", visit.address.text("path"))
        .with("text", visit.address.text("text"));
    let tools = html! {
        a #stored href=(stored) { @if text.is_empty() { "Older lines" } @else { "Search older lines too" } }
        (filter(&visit.address, "Filter lines", html! {}))
    };
    card("Log", tools, body)
}

fn entry(line: &LogLine, now: u64) -> Html {
    html! {
        span {
            (timestamp::short(u64::try_from(line.at.as_millis()).unwrap_or_default(), now)) " "
            @if let Some(path) = &line.path { (path) " " }
            (line.node) " " (line.incarnation) @if line.is_stderr { " ! " } @else { " | " }
        }
        samp { (safe_text::one_line(&line.line)) }
        @if line.continues { span { (CONTINUES_MARK) } }
    }
}
