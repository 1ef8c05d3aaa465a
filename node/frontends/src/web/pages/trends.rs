//! Renders the card with the plots of a mailbox, a member or a node.

use maud::{Html, html};
use pando_node_telemetry::trends::{MOST_SERIES, Mark, Metric, SLOT_MS};
use pando_protocol::ids::{NodeName, Path};

use crate::web::plots::{Plot, TimeAxis, TimeMark, Unit, clock};
use crate::web::survey::StateSurvey;
use crate::web::widgets::{PageTone, badge, card, number};

/// The card names this many of the newest marks.
const MARKS_NAMED: usize = 6;

/// The title of a plot, its unit, and its metrics with their names.
type PlotPlan = (&'static str, Unit, &'static [(Metric, &'static str)]);

const OF_MAILBOX: &[PlotPlan] = &[
    ("Waiting", Unit::Count, &[(Metric::Waiting, "")]),
    ("Oldest", Unit::Seconds, &[(Metric::Oldest, "")]),
    (
        "Per minute",
        Unit::Count,
        &[(Metric::Sent, "sent"), (Metric::Done, "done")],
    ),
    ("Dead letters", Unit::Count, &[(Metric::Dead, "")]),
];
const AWAKE_WORKERS: PlotPlan = ("Awake workers", Unit::Count, &[(Metric::Awake, "")]);
const OF_MEMBER: &[PlotPlan] = &[
    ("Restarts", Unit::Count, &[(Metric::Restarts, "")]),
    ("Memory", Unit::Kibibytes, &[(Metric::Memory, "")]),
    ("CPU", Unit::Thousandths, &[(Metric::Cpu, "")]),
    ("Connections", Unit::Count, &[(Metric::Connections, "")]),
];
const OF_NODE: &[PlotPlan] = &[
    ("Memory of the machine", Unit::Kibibytes, &[(Metric::MachineMemory, "")]),
    ("CPU of the machine", Unit::Thousandths, &[(Metric::MachineCpu, "")]),
    ("Memory of children", Unit::Kibibytes, &[(Metric::Memory, "")]),
    ("Connections", Unit::Count, &[(Metric::Connections, "")]),
];

pub fn of_mailbox(path: &Path, survey: &StateSurvey) -> Html {
    let mut plans = OF_MAILBOX.to_vec();
    if survey.cluster.awake_workers(path).is_some() {
        plans.insert(1, AWAKE_WORKERS);
    }
    plots(&plans, Some(path), survey, |own, _| own == Some(path))
}

/// The plots of a supervisor show the sum of all members below it.
pub fn of_member(path: &Path, survey: &StateSurvey) -> Html {
    plots(OF_MEMBER, Some(path), survey, |own, _| {
        own.is_some_and(|own| own.is_within(path))
    })
}

pub fn of_node(node: &NodeName, survey: &StateSurvey) -> Html {
    plots(OF_NODE, None, survey, |_, own| own == Some(node))
}

/// The node losses, and the deploys of the tree of `path`. Without a path, those of all trees count.
pub fn marks(path: Option<&Path>, survey: &StateSurvey) -> Vec<TimeMark> {
    let mark = |(at, mark): &(u64, Mark)| match mark {
        Mark::Deploy(root) if path.is_some_and(|path| !path.is_within(root)) => None,
        Mark::Deploy(root) => Some(TimeMark {
            at: *at,
            tone: PageTone::Quiet,
            text: format!("deploy of {root}"),
        }),
        Mark::NodeLost(node) => Some(TimeMark {
            at: *at,
            tone: PageTone::Bad,
            text: format!("{node} lost"),
        }),
    };
    survey.trends.read().marks().filter_map(mark).collect()
}

/// Names the newest marks, because a phone shows no tooltips.
pub fn legend(marks: &[TimeMark], axis: TimeAxis) -> Html {
    let shown = marks
        .iter()
        .skip(marks.len().saturating_sub(MARKS_NAMED))
        .filter(|mark| mark.at >= axis.start);
    html! { @for mark in shown { (badge(mark.tone, &format!("{} {}", clock(mark.at), mark.text))) } }
}

fn plots(
    plans: &[PlotPlan],
    path: Option<&Path>,
    survey: &StateSurvey,
    is_chosen: impl Fn(Option<&Path>, Option<&NodeName>) -> bool,
) -> Html {
    let marks = marks(path, survey);
    let record = survey.trends.read();
    // The present slot is shown once it is complete.
    let has_samples = record.last_slot() > 0;
    let slot = record.last_slot().max(survey.wall / SLOT_MS - 1);
    let plot = |&(title, unit, metrics): &PlotPlan| {
        let lines: Vec<_> = metrics
            .iter()
            .map(|(metric, name)| (*name, record.sum(slot, *metric, &is_chosen)))
            .collect();
        let is_unused = metrics[0].0 == Metric::Connections && lines[0].1.iter().flatten().all(|value| *value == 0);
        (!is_unused).then_some(Plot { title, unit, lines })
    };
    let plots: Vec<Plot> = plans.iter().filter_map(plot).collect();
    let is_cut = plans
        .iter()
        .flat_map(|plan| plan.2)
        .any(|(metric, _)| record.is_full(*metric));
    drop(record);
    let axis = TimeAxis::hour_until(slot);
    let body = html! {
        @if has_samples {
            div.plots { @for plot in &plots { (plot.draw(axis, &marks)) } }
        } @else {
            p.empty { "The first sample follows within " (SLOT_MS / 1000) " seconds." }
        }
        div.legend {
            (legend(&marks, axis))
            @if is_cut { span { "Some values may be missing, because a voter keeps " (number(MOST_SERIES)) " series of each kind." } }
        }
    };
    card("Last hour", html! { span.muted { "Times in UTC" } }, body)
}
