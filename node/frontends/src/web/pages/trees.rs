//! Renders tables of members. The server filters and folds all rows, and only then cuts out a page.

use maud::{Html, html};
use pando_protocol::ids::Path;
use pando_protocol::live::LiveRun;
use pando_protocol::message::Found;
use pando_protocol::view::{Kind, State, TreeRow};

use super::{PageContent, PageVisit};
use crate::web::address::PageAddress;
use crate::web::sorting::{self, SortKey};
use crate::web::widgets::{
    PAGE_ROWS, PageTone, bar, card, choice, counted, excerpt, figure, filter, health_badge, node_link, number, paged,
    sentence, since, sortable_table, variant_name,
};

pub const NO_TREES: &str = "There are no trees yet. Start one with `pando apply FILE`.";
/// If the rows do not fit on one page, supervisors with more children than this are folded.
const FOLDED_ABOVE: usize = 12;

pub fn page(visit: &PageVisit) -> PageContent {
    let body = html! { h1 { "Trees" } (members(visit.survey.rows().iter().collect(), Some(visit.survey.top()), NO_TREES, visit)) };
    PageContent::new("Trees", "Trees", body)
}

/// A card with these rows. `top` is the depth of the outermost ones, or `None` if they do not form a tree.
pub fn members(mut rows: Vec<&TreeRow>, top: Option<usize>, if_empty: &str, visit: &PageVisit) -> Html {
    let address = &visit.address;
    let text = address.text("text").to_lowercase();
    let only_problems = address.text("show") == "problems";
    let is_filtered = !text.is_empty() || only_problems;
    rows.retain(|row| row.path.as_str().contains(&text) && (!only_problems || tone(row, visit) < PageTone::Quiet));
    let usage = |row| live(row, visit).and_then(|live| live.usage);
    sorting::sort(address, &mut rows, |row, column| match column {
        "health" => SortKey::number(tone(row, visit) as u8),
        "state" => SortKey::text(state(row, visit)),
        "node" => SortKey::text(row.node.as_ref().map_or("", |node| node.as_str())),
        "up" => SortKey::Number(row.uptime_ms),
        "restarts" => SortKey::number(row.restarts),
        "memory" => SortKey::Number(usage(row).map(|usage| usage.memory_bytes)),
        "cpu" => SortKey::Number(usage(row).map(|usage| usage.cpu_percent.into())),
        _ => SortKey::text(&row.path),
    });
    let top = if !is_filtered && address.text("sort").is_empty() {
        top
    } else {
        None
    };
    let folds = top.is_some() && rows.len() > PAGE_ROWS;
    let folded_children = |row: &TreeRow| {
        let supervisor =
            (folds && row.kind == Kind::Supervisor).then(|| visit.survey.cluster.supervisor(&row.path))??;
        Some(supervisor.children.len()).filter(|children| *children > FOLDED_ABOVE)
    };
    let mut folded: Option<Path> = None;
    rows.retain(|row| {
        let is_shown = folded.as_ref().is_none_or(|above| !row.path.is_within(above));
        if is_shown && folded_children(row).is_some() {
            folded = Some(row.path.clone());
        }
        is_shown
    });
    let (range, pager) = paged(address, rows.len());
    let columns = [
        ("Name", "name sorts"),
        ("Health", "sorts"),
        ("State", "state sorts"),
        ("Node", "wide sorts"),
        ("Up", "number wide sorts"),
        ("Restarts", "number wide sorts"),
        ("Memory", "number wide sorts"),
        ("CPU", "number wide sorts"),
        ("Log", "number wide"),
    ];
    let cells = rows[range]
        .iter()
        .map(|row| (row.path.to_string(), cells(row, top, folded_children(row), visit)));
    let table = sortable_table(
        Some(address),
        columns,
        cells,
        if is_filtered {
            "Nothing matches this filter."
        } else {
            if_empty
        },
    );
    let tools = filter(address, "Filter by path", choice(address, "show", "all", &["problems"]));
    card("Children", tools, html! { (table) (pager) })
}

fn cells(row: &TreeRow, top: Option<usize>, folded: Option<usize>, visit: &PageVisit) -> [Html; 9] {
    let path = &row.path;
    let is_supervisor = row.kind == Kind::Supervisor;
    let live = live(row, visit);
    let usage = live.and_then(|live| live.usage);
    let name = html! {
        div.branch {
            @for _ in top.unwrap_or(usize::MAX)..path.depth() { span.guide {} }
            a.supervisor[is_supervisor] href=(PageAddress::at("tree", path)) aria-label=(path) {
                @if top.is_some() && path.depth() > 1 { (path.name()) } @else { (path) }
                @if let Some(children) = folded { " " small { (counted(children, "child", "children")) " ›" } }
            }
        }
    };
    let state = html! {
        @if is_supervisor && row.state == State::Running { (readiness(row, visit)) }
        @else if row.is_asleep() { "asleep" }
        @else { (variant_name(row.state)) }
        @if let Some(mailbox) = row.mailbox {
            " " a.chip href=(PageAddress::at("mailbox", path)) {
                (number(mailbox.waiting)) " waiting" @if mailbox.dead > 0 { ", " (number(mailbox.dead)) " dead" }
            }
        }
        @if let Some(waiting) = &row.waiting && row.state != State::Failed {
            small { @if row.state != State::Running { "waits: " } (sentence(&excerpt(waiting))) }
        }
        @if let Some(status) = live.map(LiveRun::status_text).filter(|status| !status.is_empty()) {
            small { q { (excerpt(&status)) } }
        }
    };
    [
        name,
        health(row, visit),
        state,
        node_link(row.node.as_ref()),
        uptime(row, visit),
        html! { @if !is_supervisor || row.restarts > 0 { (number(row.restarts)) } },
        html! { @if let Some(usage) = usage { (usage.memory_text()) } },
        html! { @if let Some(usage) = usage { (usage.cpu_text()) } },
        html! {
            @if !is_supervisor { a href=(PageAddress::at("log", path)) aria-label={ "Log of " (path) } { "Log" } }
        },
    ]
}

pub fn health(row: &TreeRow, visit: &PageVisit) -> Html {
    health_badge(visit.survey.health(row))
}

pub fn tone(row: &TreeRow, visit: &PageVisit) -> PageTone {
    PageTone::of_health(visit.survey.health(row))
}

pub fn state(row: &TreeRow, visit: &PageVisit) -> String {
    if visit.survey.health(row).is_down(row) {
        return "down".into();
    }
    if row.is_asleep() {
        return "asleep".into();
    }
    variant_name(row.state)
}

pub fn readiness(row: &TreeRow, visit: &PageVisit) -> Html {
    if visit.survey.leader.is_none() {
        return html! { "? of " (number(row.configured)) };
    }
    let tone = if row.alive < row.configured {
        PageTone::Warning
    } else {
        PageTone::Good
    };
    html! {
        span.share {
            (bar(tone, row.alive.into(), row.configured.into())) (number(row.alive)) " of " (number(row.configured))
            @if row.asleep() > 0 { "," }
        }
        @if row.asleep() > 0 { " " span.share { (number(row.asleep())) " asleep" } }
    }
}

pub fn uptime(row: &TreeRow, visit: &PageVisit) -> Html {
    html! { @if let Some(uptime) = row.uptime_ms { (since(visit.survey.wall.saturating_sub(uptime))) } }
}

/// What the node of a child has said about its current run.
pub fn live<'a>(row: &TreeRow, visit: &'a PageVisit) -> Option<&'a LiveRun> {
    let Found::Tree(rows) = visit.remote.as_deref()? else {
        return None;
    };
    rows.iter()
        .find(|other| other.incarnation == row.incarnation && other.path == row.path)?
        .live
        .as_deref()
}

/// A figure such as "Nodes up 2 of 3". Only a leader knows the first number.
pub fn share(name: &str, part: usize, all: usize, visit: &PageVisit) -> Html {
    let part = if visit.survey.leader.is_some() {
        number(part)
    } else {
        "?".into()
    };
    figure(name, part, &format!("of {}", number(all)))
}
