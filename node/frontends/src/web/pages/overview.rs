//! Renders the first page of the dashboard. It lists the problems of the cluster with their causes and remedies.

use maud::{Html, html};
use pando_protocol::view::{NodeState, TreeRow};

use super::{PageContent, PageVisit, events, trees};
use crate::web::problems::{ProblemCard, ProblemList};
use crate::web::widgets::{
    PageTone, badge, card, counted, figure, member_link, number, sentence, standard_error, table, when,
};

const TREES_SHOWN: usize = 10;
const STDERR_LINES: usize = 4;

pub fn page(visit: &PageVisit) -> PageContent {
    let survey = &visit.survey;
    let ProblemList { all, first, .. } = survey.problems();
    let count = all.len();
    let (urgent, intended) = first.split_at(first.partition_point(|problem| problem.tone < PageTone::Quiet));
    let mut roots: Vec<&TreeRow> = survey
        .rows()
        .iter()
        .filter(|row| row.path.depth() == survey.top())
        .collect();
    roots.sort_by_key(|row| trees::tone(row, visit));
    let tree_rows = roots.iter().take(TREES_SHOWN).map(|row| {
        (
            row.path.to_string(),
            [
                member_link(&row.path),
                trees::health(row, visit),
                trees::readiness(row, visit),
            ],
        )
    });
    let tree_table = table(
        [("Tree", "name"), ("Health", ""), ("Ready", "")],
        tree_rows,
        trees::NO_TREES,
    );
    let body = html! {
        div class={ "hero " (urgent.first().map_or(PageTone::Good, |worst| worst.tone).class()) } {
            h1 aria-live="polite" {
                @if count == 0 { "Everything is fine" }
                @else { (counted(count, "problem needs", "problems need")) " attention" }
            }
        }
        (totals(&roots, visit))
        @if !urgent.is_empty() { div #problems .card { @for problem in urgent { (entry(problem, visit)) } } }
        @if count > urgent.len() {
            p {
                (counted(count - urgent.len(), "more problem is", "more problems are")) " not shown. See "
                a href="./trees?show=problems" { "trees" } ", " a href="./mailboxes" { "mailboxes" }
                " and " a href="./nodes" { "nodes" } "."
            }
        }
        @if !intended.is_empty() { div #intended .card { @for problem in intended { (entry(problem, visit)) } } }
        div #columns {
            (card("Trees", html! { a href="./trees" { "All trees" } }, tree_table))
            (events::recent(None, None, visit))
        }
    };
    PageContent::new("Overview", "Overview", body)
}

fn totals(roots: &[&TreeRow], visit: &PageVisit) -> Html {
    let nodes = visit.survey.nodes();
    let mailboxes = visit.survey.mailboxes();
    let (ready, configured) = roots
        .iter()
        .fold((0, 0), |(ready, all), row| (ready + row.alive, all + row.configured));
    let up = nodes
        .iter()
        .filter(|row| !matches!(row.state, NodeState::Down | NodeState::Unreachable))
        .count();
    html! {
        div.figures {
            (trees::share("Children ready", ready as usize, configured as usize, visit))
            @if visit.survey.within.is_none() { (trees::share("Nodes up", up, nodes.len(), visit)) }
            (figure("Messages waiting", number(mailboxes.iter().map(|row| row.waiting).sum::<u64>()), ""))
            (figure("Dead letters", number(mailboxes.iter().map(|row| row.dead).sum::<u64>()), ""))
        }
    }
}

fn entry(problem: &ProblemCard, visit: &PageVisit) -> Html {
    let ProblemCard {
        tone,
        label,
        title,
        address,
        facts,
        since,
        stderr,
        action,
    } = problem;
    let lines: Vec<&str> = stderr.lines().collect();
    html! {
        article class={ "problem " (tone.class()) } data-key={ (address) " " (label) } {
            div.head {
                h2 { a href=(address) { (title) } }
                (badge(*tone, label))
                div.buttons {
                    @if let Some(action) = action { (action.button(visit)) }
                    a.button href=(address) aria-label={ "Details: " (title) } { "Details" }
                }
            }
            @if !facts.is_empty() || since.is_some() {
                dl.facts {
                    @for (heading, text) in facts { dt { (heading) } dd { (sentence(text)) } }
                    @if let Some(since) = since { dt { "Since" } dd { (when(*since)) } }
                }
            }
            (standard_error(&lines[lines.len().saturating_sub(STDERR_LINES)..].join("\n")))
        }
    }
}
