//! Finds paths, nodes, message ids, flows, incarnations and process ids.

use maud::{Html, html};
use pando_protocol::fixed_texts::names_incarnation;
use pando_protocol::ids::Incarnation;
use pando_protocol::mail::Requester;
use pando_protocol::view::Kind;
use pando_protocol::wording::{reword, reword_event};
use pando_supervision::mail::report;

use super::{PageContent, PageVisit, flow, message};
use crate::web::address::PageAddress;
use crate::web::survey::StateSurvey;
use crate::web::widgets::{PAGE_ROWS, PageTone, badge, excerpt, health_badge, member_link, node_link, table};

/// A link, what kind of thing it leads to, and the state of that.
type SearchHit = [Html; 3];

pub fn page(visit: &PageVisit) -> PageContent {
    let survey = &*visit.survey;
    let text = visit.address.text("q");
    let lower = text.to_lowercase();
    // Tables show a run as `n2/17`, and sentences as `run 17`.
    let last_word = if lower.starts_with('/') {
        None
    } else {
        lower.rsplit([' ', '/', '#']).next()
    };
    let number = last_word.and_then(|last| last.parse().ok());
    let hits = messages(text, survey)
        .chain(number.into_iter().flat_map(|number| runs(number, survey)))
        .chain(names(&lower, survey));
    let hits: Vec<SearchHit> = hits.take(if text.is_empty() { 0 } else { PAGE_ROWS }).collect();
    let is_cut = hits.len() == PAGE_ROWS;
    let nothing = "Nothing was found. Search for a part of a path or node name, \
                   or for a whole message id, run number or process id.";
    let rows = hits.into_iter().map(|hit| (String::new(), hit));
    let body = html! {
        h1 { "Search" @if !text.is_empty() { " for " q { (excerpt(text)) } } }
        div.card { (table([("Name", "name"), ("What", ""), ("State", "")], rows, nothing)) }
        @if is_cut {
            p {
                "These are the first " (PAGE_ROWS) " results. " a href=(PageAddress::of("trees").with("text", text)) { "Show all matching paths" } "."
            }
        }
    };
    PageContent::new("", "Search", body)
}

fn messages(id: &str, survey: &StateSurvey) -> impl Iterator<Item = SearchHit> {
    survey
        .cluster
        .mail
        .iter()
        .filter(|(path, _)| survey.shows(path))
        .filter_map(move |(path, mailbox)| {
            let what = html! { "message to " (path) };
            if let Ok(Some(status)) = report::status(&survey.cluster, path, id, &Requester::Operator) {
                let state = message::stage_badge(status.stage);
                if status.flow.is_some() {
                    return Some([flow::link(path, id), html! { "flow from " (path) }, state]);
                }
                if message::has_result_page(&status) {
                    return Some([message::link(path, status.number, id), what, state]);
                }
            }
            let number = mailbox.find(id)?;
            let (link, state) = if mailbox.dead.contains_key(&number) {
                (message::link(path, number, id), badge(PageTone::Bad, "dead letter"))
            } else if mailbox.messages.get(number).is_some() {
                (message::link(path, number, id), badge(PageTone::Quiet, "not done yet"))
            } else if mailbox.scheduled.messages.contains_key(&number) {
                (message::link(path, number, id), badge(PageTone::Quiet, "scheduled"))
            } else {
                mailbox.ids.get(id)?;
                (html! { (excerpt(id)) }, badge(PageTone::Good, "done"))
            };
            Some([link, what, state])
        })
}

fn runs(number: u64, survey: &StateSurvey) -> Vec<SearchHit> {
    let wanted = Some(Incarnation(number));
    let mut hits = Vec::new();
    for row in survey.rows() {
        for (kind, matches) in [
            ("run", row.incarnation == wanted),
            ("process", row.pid.map(u64::from) == Some(number)),
        ] {
            if matches {
                let what = html! { (kind) " " (number) " on " (node_link(row.node.as_ref())) };
                hits.push([member_link(&row.path), what, health_badge(survey.health(row))]);
            }
        }
    }
    let endings = survey
        .cluster
        .members
        .iter()
        .filter(|(path, _)| survey.shows(path))
        .flat_map(|(_, member)| &member.history);
    if let Some(cause) = endings
        .filter_map(|entry| entry.cause.innermost())
        .find(|cause| cause.incarnation == wanted)
    {
        hits.push([
            member_link(&cause.path),
            html! { "run " (number) ": " (excerpt(&reword(&cause.message))) },
            badge(PageTone::Quiet, "ended"),
        ]);
    }
    if hits.is_empty() {
        hits.extend(mentioned(number, survey));
    }
    hits
}

/// The history merges equal endings and keeps only the last incarnation of them. The events may still name the others.
fn mentioned(number: u64, survey: &StateSurvey) -> Option<SearchHit> {
    let names_it = names_incarnation(number);
    survey.events().rev().find_map(|event| {
        if !names_it(&event.sentence()) {
            return None;
        }
        Some([
            member_link(event.path.as_ref()?),
            html! { (excerpt(&reword_event(&event.sentence()))) },
            badge(PageTone::Quiet, "ended"),
        ])
    })
}

fn names(text: &str, survey: &StateSurvey) -> impl Iterator<Item = SearchHit> {
    let text = text.trim_end_matches('/');
    let nodes = survey
        .nodes()
        .iter()
        .filter(move |row| row.name.as_str().contains(text));
    let nodes = nodes.map(|row| {
        [
            node_link(Some(&row.name)),
            html! { "node" },
            super::nodes::state(row, survey),
        ]
    });
    let mailboxes = survey
        .cluster
        .mail
        .keys()
        .filter(move |path| survey.shows(path) && path.as_str().contains(text));
    let mailboxes = mailboxes.map(|path| {
        [
            html! { a href=(PageAddress::at("mailbox", path)) { (path) } },
            html! { "mailbox" },
            html! {},
        ]
    });
    let members = survey
        .rows()
        .iter()
        .filter(move |row| row.path.as_str().contains(text))
        .map(|row| {
            [
                member_link(&row.path),
                html! { @if row.kind == Kind::Process { "child" } @else { "supervisor" } },
                health_badge(survey.health(row)),
            ]
        });
    nodes.chain(mailboxes).chain(members)
}
