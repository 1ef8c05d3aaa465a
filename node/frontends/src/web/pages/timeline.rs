//! Renders the timeline of a tree: one lane for each node, and a bar for each run with the way it ended.

mod runs;

use std::collections::BTreeMap;

use maud::{Html, html};
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::rejection::Rejection;
use pando_supervision::EventKind;

use self::runs::{Ending, RunBar};
use super::{PageContent, PageVisit, trends};
use crate::web::address::PageAddress;
use crate::web::plots::{TimeAxis, TimeMark, clock};
use crate::web::widgets::{PageTone, badge, card, counted, excerpt, member_link, node_link, table, when};

/// The periods in minutes that the page offers. The first is the default.
const PERIODS: [u64; 4] = [15, 2, 5, 60];
/// The page shows this many rows. Those with the most failures stay.
const MOST_ROWS: usize = 100;
/// The table names this many of the newest endings.
const ENDINGS_NAMED: usize = 10;

/// The runs of one child on one node.
type Row = ((NodeName, Path), Vec<RunBar>);

pub fn page(visit: &PageVisit) -> Result<PageContent, Rejection> {
    let survey = &*visit.survey;
    let path = visit.address.path()?;
    survey.explain(&path)?;
    let minutes = visit.address.optional("minutes")?.unwrap_or(PERIODS[0]);
    if !(1..=1_440).contains(&minutes) {
        return Err(Rejection::BadRequest(
            "the parameter `minutes` must be from 1 to 1440".into(),
        ));
    }
    let axis = TimeAxis {
        start: survey.wall.saturating_sub(minutes * 60_000),
        end: survey.wall,
    };
    let mut rows: Vec<Row> = runs::find(survey, &path, axis.start).into_iter().collect();
    let left_out = rows.len().saturating_sub(MOST_ROWS);
    rows.sort_by_cached_key(|(_, bars)| {
        std::cmp::Reverse(bars.iter().filter(|bar| bar.tone() < PageTone::Quiet).count())
    });
    rows.truncate(MOST_ROWS);
    rows.sort_by(|one, other| one.0.cmp(&other.0));
    let marks = marks(&path, visit);
    let mut periods = PERIODS;
    periods.sort_unstable();
    let tools = html! {
        div.buttons { @for period in periods {
            a.button href=(PageAddress::at("timeline", &path).with("minutes", period))
                aria-current=[(period == minutes).then_some("true")] { (period) " min" }
        } }
    };
    let kinds = [
        (PageTone::Good, "runs"),
        (PageTone::Quiet, "ended or stopped"),
        (PageTone::Warning, "node lost"),
        (PageTone::Bad, "failed"),
    ];
    let drawing = html! {
        @if rows.is_empty() { p.empty { "Nothing has run in this period." } } @else {
            div.lanes {
                @for lane in rows.chunk_by(|one, other| one.0.0 == other.0.0) { (draw_lane(lane, &path, axis, &marks)) }
                div.run { span {} (axis.labels()) }
            }
        }
        div.legend { @for (tone, text) in kinds { (badge(tone, text)) } span { "Times in UTC" } }
        div.legend { (trends::legend(&marks, axis)) }
    };
    let body = html! {
        h1 { "Timeline of " (member_link(&path)) }
        @if let Some(first) = runs::known_since(survey).filter(|first| *first > axis.start) {
            p.banner.warning { "The cluster has forgotten the events before " (when(first)) ". Runs that ended earlier are missing." }
        }
        (card("Runs", tools, drawing))
        @if left_out > 0 { p.muted { (counted(left_out, "calmer row is", "calmer rows are")) " not shown. Open the timeline of a supervisor further down." } }
        (endings(&rows))
    };
    Ok(PageContent::new("Trees", format!("Timeline of {path}"), body))
}

/// The marks come from the events, so that they appear at once.
fn marks(path: &Path, visit: &PageVisit) -> Vec<TimeMark> {
    let events = visit.survey.cluster.events.values();
    let marks = events.filter_map(|event| match (event.kind, &event.path, &event.node) {
        (EventKind::TreeApplied, Some(root), _) if !event.is_routine && path.is_within(root) => Some(TimeMark {
            at: event.wall,
            tone: PageTone::Quiet,
            text: format!("deploy of {root}"),
        }),
        (EventKind::NodeLost, _, Some(node)) => Some(TimeMark {
            at: event.wall,
            tone: PageTone::Bad,
            text: format!("{node} lost"),
        }),
        _ => None,
    });
    let marks: Vec<_> = marks.collect();
    // Each row repeats them.
    marks.into_iter().rev().take(20).rev().collect()
}

fn draw_lane(rows: &[Row], top: &Path, axis: TimeAxis, marks: &[TimeMark]) -> Html {
    let node = &rows[0].0.0;
    html! {
        section.lane data-key=(node) {
            h3 { (node_link(Some(node))) }
            @for ((_, path), bars) in rows {
                @let failures = bars.iter().filter(|bar| bar.tone() == PageTone::Bad).count();
                @let name = path.as_str().strip_prefix(top.as_str()).and_then(|rest| rest.strip_prefix('/'));
                div.run data-key=(path) {
                    a href=(PageAddress::at("tree", path)) title=(path) { (name.unwrap_or(path.name())) }
                    svg width="100%" height="24" role="img"
                        aria-label={ (path) " on " (node) ": " (counted(bars.len(), "run", "runs")) ", " (failures) " failed" } {
                        (axis.background(marks))
                        @for bar in bars { (draw_bar(bar, axis)) }
                    }
                }
            }
        }
    }
}

/// The end of a run has a tick, so that a run of a few milliseconds shows too.
fn draw_bar(bar: &RunBar, axis: TimeAxis) -> Html {
    let from = axis.percent(bar.start.unwrap_or(0));
    let to = axis.percent(bar.ending.as_ref().map_or(axis.end, |end| end.at));
    let percent = |value: f64| format!("{value:.2}%");
    html! {
        g class=(bar.tone().class()) {
            title {
                @if let Some(start) = bar.start { "From " (clock(start)) " " }
                @match &bar.ending { Some(end) => { "until " (clock(end.at)) ": " (excerpt(&end.why)) } None => "until now" }
            }
            rect x=(percent(from)) y="7" width=(percent((to - from).max(0.0))) height="10" {}
            @if bar.ending.is_some() { line.end x1=(percent(to)) x2=(percent(to)) y1="3" y2="21" {} }
        }
    }
}

/// Endings of one child in a row count as one if they are of the same kind, so that a crash loop hides no others.
fn endings(rows: &[Row]) -> Html {
    let mut newest = BTreeMap::<_, (&Ending, usize)>::new();
    for ((node, path), bars) in rows {
        for series in bars.chunk_by(|one, other| one.tone() == other.tone()) {
            let last = series.last().and_then(|bar| bar.ending.as_ref());
            newest.extend(last.map(|end| ((end.at, path, node), (end, series.len()))));
        }
    }
    let cells = newest
        .into_iter()
        .rev()
        .take(ENDINGS_NAMED)
        .map(|((at, path, node), (end, count))| {
            let why = html! { (excerpt(&end.why)) @if count > 1 { " " span.chip { "the last of " (count) } } };
            (
                format!("{at} {path}"),
                [html! { (clock(at)) }, member_link(path), node_link(Some(node)), why],
            )
        });
    let columns = [
        ("Time", "muted"),
        ("Child", "name"),
        ("Node", "wide"),
        ("How it ended", "text"),
    ];
    card(
        "Last endings",
        html! {},
        table(columns, cells, "No run has ended in this period."),
    )
}
