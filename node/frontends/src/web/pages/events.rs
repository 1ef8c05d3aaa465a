//! Renders the list of events, the newest first.

use maud::{Html, html};
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::rejection::Rejection;
use pando_protocol::wording::reword_event;
use pando_supervision::{Event, EventKind, report};

use super::{PageContent, PageVisit};
use crate::web::address::PageAddress;
use crate::web::widgets::{PageTone, ago, badge, card, choice, filter, paged, sentence, shortened, table};

/// The events on the page of something else.
const RECENT: usize = 6;
const TEXT_BYTES: usize = 1_000;

pub fn page(visit: &PageVisit) -> Result<PageContent, Rejection> {
    let address = &visit.address;
    let path = address.optional::<Path>("path")?;
    let node = address.optional::<NodeName>("node")?;
    let text = address.text("text").to_lowercase();
    let kind = address.text("kind");
    let has_text = |event: &Event| {
        text.is_empty()
            || reword_event(&event.sentence()).to_lowercase().contains(&text)
            || event.by.as_ref().is_some_and(|by| by.contains(&text))
    };
    let events: Vec<&Event> = about(path.as_ref(), node.as_ref(), visit)
        .filter(|event| (kind.is_empty() || event.kind.as_str() == kind) && has_text(event))
        .collect();
    let (range, pager) = paged(address, events.len());
    let mut kinds = EventKind::ALL.map(EventKind::as_str);
    kinds.sort_unstable();
    let tools = filter(
        address,
        "Filter by text or user",
        choice(address, "kind", "all kinds", &kinds),
    );
    let body = html! {
        h1 { "Events" @if let Some(path) = &path { " of " (path) } @if let Some(node) = &node { " on " (node) } }
        (card("Newest first", tools, html! { (list(events[range].iter().copied())) (pager) }))
    };
    Ok(PageContent::new("Events", "Events", body))
}

/// A card with the last few events.
pub fn recent(path: Option<&Path>, node: Option<&NodeName>, visit: &PageVisit) -> Html {
    let all = PageAddress::of("events")
        .with("path", path.map_or("", Path::as_str))
        .with("node", node.map_or("", NodeName::as_str));
    card(
        "Recent events",
        html! { a href=(all) { "All events" } },
        list(about(path, node, visit).take(RECENT)),
    )
}

fn about<'a>(path: Option<&Path>, node: Option<&NodeName>, visit: &'a PageVisit) -> impl Iterator<Item = &'a Event> {
    visit.survey.events().rev().filter(move |event| {
        path.is_none_or(|path| event.path.as_ref().is_some_and(|own| own.is_within(path)))
            && (node.is_none() || event.node.as_ref() == node)
    })
}

fn list<'a>(events: impl Iterator<Item = &'a Event>) -> Html {
    let rows = events.map(|event| {
        let row = report::event_row(event);
        let subject = row
            .path
            .map(|path| PageAddress::at("tree", &path))
            .or(row.node.as_ref().map(PageAddress::of_node));
        let text = html! {
            a.plain href=[subject] { (sentence(&shortened(&reword_event(&row.text), TEXT_BYTES))) }
            @if let Some(by) = row.by { " " span.chip { "by " (by) } }
        };
        (
            row.number.to_string(),
            [ago(row.at), badge(tone(event.kind), &row.kind.replace('_', " ")), text],
        )
    });
    table(
        [("When", "muted"), ("Kind", "wide"), ("What happened", "text")],
        rows,
        "There are no such events.",
    )
}

fn tone(kind: EventKind) -> PageTone {
    match kind {
        EventKind::TreeFailed
        | EventKind::Escalated
        | EventKind::NodeLost
        | EventKind::RulePanicked
        | EventKind::ChildUnreachable
        | EventKind::ChildFailed
        | EventKind::RecoveryFailed
        | EventKind::JobFailed
        | EventKind::UpdateHalted
        | EventKind::WorkerSick => PageTone::Bad,
        EventKind::ChildExited
        | EventKind::ChildWaiting
        | EventKind::MessageDead
        | EventKind::MemberQuarantined
        | EventKind::ChildUnhealthy
        | EventKind::ChildStartedAfresh
        | EventKind::ScheduleDisturbed => PageTone::Warning,
        EventKind::ChildReady | EventKind::NodeUp | EventKind::WorkerWell | EventKind::ChildRecovered => PageTone::Good,
        _ => PageTone::Quiet,
    }
}
