//! Provides the small parts that several pages use. `maud` escapes all text, and no page inserts raw HTML.

use std::borrow::Cow;
use std::ops::Range;

use maud::{Html, html};
use pando_protocol::health::{Health, HealthLevel};
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::view::NodeState;
use pando_protocol::wording::reword;
use pando_protocol::{human, safe_text, timestamp};
use serde::Serialize;

use super::address::PageAddress;
use super::sorting;

/// The rows on one page of a list.
pub const PAGE_ROWS: usize = 100;

/// How much attention something needs, the most first. Each tone has a colour and a shape.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PageTone {
    Bad,
    Warning,
    Quiet,
    Good,
}

impl PageTone {
    pub fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warning => "warning",
            Self::Quiet => "quiet",
            Self::Good => "good",
        }
    }

    pub fn of_health(health: Health<'_>) -> Self {
        match health.level {
            HealthLevel::Critical => Self::Bad,
            HealthLevel::Warning | HealthLevel::Unknown | HealthLevel::Pending => Self::Warning,
            HealthLevel::Stopped => Self::Quiet,
            HealthLevel::Healthy => Self::Good,
        }
    }

    pub fn of_node(state: NodeState) -> Self {
        match state {
            NodeState::Down | NodeState::Unreachable => Self::Bad,
            NodeState::Leaving | NodeState::Draining => Self::Warning,
            NodeState::Drained => Self::Quiet,
            NodeState::Up => Self::Good,
        }
    }
}

pub fn badge(tone: PageTone, text: &str) -> Html {
    html! { span class={ "badge " (tone.class()) } { (text) } }
}

pub fn health_badge(health: Health<'_>) -> Html {
    badge(PageTone::of_health(health), &health.word())
}

/// Stands for a state while there is no leader, because nobody then records that a node or a child has died.
pub fn unknown_badge() -> Html {
    badge(PageTone::Warning, "unknown")
}

/// The name that a variant has in JSON, with spaces.
pub fn variant_name(variant: impl Serialize) -> String {
    serde_json::to_value(variant)
        .unwrap_or_default()
        .as_str()
        .unwrap_or_default()
        .replace('_', " ")
}

/// A number with commas between the thousands.
pub fn number(value: impl TryInto<u64>) -> String {
    let mut text = value.try_into().unwrap_or(u64::MAX).to_string();
    for at in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(at, ',');
    }
    text
}

pub fn counted(count: impl TryInto<u64>, one: &str, many: &str) -> String {
    let count = number(count);
    format!("{count} {}", if count == "1" { one } else { many })
}

pub fn size(bytes: u64) -> String {
    let units = [(1_u64 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    match units.into_iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) => format!("{:.1} {name}", bytes as f64 / unit as f64).replace(".0", ""),
        None => format!("{bytes} B"),
    }
}

pub fn shortened(text: &str, bytes: usize) -> Cow<'_, str> {
    if text.len() <= bytes {
        text.into()
    } else {
        format!("{}…", &text[..text.floor_char_boundary(bytes)]).into()
    }
}

/// A sentence of Pando, whose commands stand in backticks. It may quote a child.
pub fn sentence(text: &str) -> Html {
    let text = reword(&safe_text::one_line(text));
    let is_paired = text.matches('`').count().is_multiple_of(2);
    html! {
        @if is_paired {
            @for (index, part) in text.split('`').enumerate() {
                @if index % 2 == 0 { (part) }
                @else if part.starts_with("pando ") || part.starts_with("--") { code { (part) } }
                @else { "`" (part) "`" }
            }
        } @else { (text) }
    }
}

/// Text from a child or a message, short enough for a table.
pub fn excerpt(text: &str) -> String {
    safe_text::one_line(&shortened(text, 300)).into_owned()
}

/// Several lines from a child or a message.
pub fn output(text: &str) -> Html {
    text_box(text, false)
}

/// The standard error of a run. Its box opens at the end, where the reason for a crash usually is.
pub fn standard_error(text: &str) -> Html {
    text_box(text, true)
}

fn text_box(text: &str, shows_end: bool) -> Html {
    html! {
        @if !text.is_empty() {
            pre class=[shows_end.then_some("from-end")] tabindex="0" { (safe_text::lines(text.trim_end_matches('\n'), false)) }
        }
    }
}

/// The time since `at`. The script keeps it counting.
pub fn since(at: u64) -> Html {
    let full = timestamp::full(at);
    let passed = human::now().saturating_sub(at);
    html! {
        time.since datetime=(full) title=(full) {
            @if passed < 60_000 { (passed / 1_000) " s" } @else { (human::millis(passed)) }
        }
    }
}

pub fn ago(at: u64) -> Html {
    html! { span.ago { (since(at)) " ago" } }
}

/// A time in UTC, and how long ago that was.
pub fn when(at: u64) -> Html {
    html! { (timestamp::to_second(at).replace('T', " ").replace('Z', " UTC")) ", " (ago(at)) }
}

pub fn member_link(path: &Path) -> Html {
    html! { a href=(PageAddress::at("tree", path)) { (path) } }
}

pub fn node_link(node: Option<&NodeName>) -> Html {
    html! { @if let Some(node) = node { a href=(PageAddress::of_node(node)) { (node) } } }
}

/// A bar beside a figure. Screen readers get only the figure.
pub fn bar(tone: PageTone, value: u64, most: u64) -> Html {
    html! { progress class=(tone.class()) aria-hidden="true" value=(value) max=(most.max(1)) {} }
}

/// A large figure in a row of class `figures`.
pub fn figure(name: &str, value: impl maud::ToHtml, remark: &str) -> Html {
    html! { dl { dt { (name) } dd { (value) @if !remark.is_empty() { " " small { (remark) } } } } }
}

/// A card with a heading, and with tools beside the heading.
pub fn card(title: &str, tools: Html, body: Html) -> Html {
    html! { section.card id=(title.to_lowercase().replace(' ', "-")) { div.head { h2 { (title) } (tools) } (body) } }
}

/// A table. Each column has a heading and its classes: `number` aligns it, and `wide` hides it on narrow screens.
pub fn table<const N: usize>(
    columns: [(&str, &str); N],
    rows: impl IntoIterator<Item = (String, [Html; N])>,
    if_empty: &str,
) -> Html {
    sortable_table(None, columns, rows, if_empty)
}

/// A table on the page at `address`. The heading of each column with the class `sorts` is a link that sorts by it.
pub fn sortable_table<const N: usize>(
    address: Option<&PageAddress>,
    columns: [(&str, &str); N],
    rows: impl IntoIterator<Item = (String, [Html; N])>,
    if_empty: &str,
) -> Html {
    let rows: Vec<_> = rows.into_iter().collect();
    let has_content = |cell: &Html| !cell.clone().into_string().is_empty();
    let is_used = |column: &usize| rows.iter().any(|(_, cells)| has_content(&cells[*column]));
    let used: Vec<usize> = (0..N).filter(is_used).collect();
    let class = |column: usize| Some(columns[column].1).filter(|class| !class.is_empty());
    html! {
        @if rows.is_empty() { p.empty { (sentence(if_empty)) } } @else {
            div.scroll { table {
                thead { tr { @for &column in &used {
                    @let sorted_at = if columns[column].1.contains("sorts") { address } else { None };
                    (sorting::heading(sorted_at, columns[column].0, class(column)))
                } } }
                tbody { @for (key, cells) in &rows {
                    tr data-key=(key) { @for &column in &used { td class=[class(column)] { (cells[column]) } } }
                } }
            } }
        }
    }
}

/// The part of a list that the address asks for, and the links to its neighbours.
pub fn paged(address: &PageAddress, total: usize) -> (Range<usize>, Html) {
    let last = total.div_ceil(PAGE_ROWS).max(1);
    let page = address.text("page").parse::<usize>().unwrap_or(1).clamp(1, last);
    let range = (page - 1) * PAGE_ROWS..total.min(page * PAGE_ROWS);
    let links = [("First", 1), ("Previous", page - 1), ("Next", page + 1), ("Last", last)];
    let pager = html! {
        @if last > 1 {
            nav.pager aria-label="Pages" {
                span { (number(range.start + 1)) " to " (number(range.end)) " of " (number(total)) }
                @for (label, to) in links {
                    @if to != page && (1..=last).contains(&to) {
                        a.button href=(address.clone().with("done", "").with("page", to)) { (label) }
                    }
                }
            }
        }
    };
    (range, pager)
}

/// A form that filters the current page by the parameter `text`, and by any further fields.
pub fn filter(address: &PageAddress, label: &str, fields: Html) -> Html {
    html! {
        form.filter action=(PageAddress::of(address.page())) {
            (hidden(address, &["path", "node", "sort", "error"]))
            input type="search" name="text" value=(address.text("text"))
                placeholder=(label) aria-label=(label) maxlength="500";
            (fields)
            button { "Filter" }
        }
    }
}

/// Passes these parameters of the address on with a form.
pub fn hidden(address: &PageAddress, names: &[&str]) -> Html {
    html! {
        @for name in names {
            @if !address.exact(name).is_empty() { input type="hidden" name=(name) value=(address.exact(name)); }
        }
    }
}

pub fn choice(address: &PageAddress, name: &str, any: &str, values: &[&str]) -> Html {
    html! {
        select name=(name) aria-label=(name) {
            option value="" { (any) }
            @for value in values {
                option value=(value) selected[*value == address.text(name)] { (value.replace('_', " ")) }
            }
        }
    }
}
