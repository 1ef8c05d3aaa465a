//! Renders the page of a flow, with its stages.

use maud::{Html, html};
use pando_protocol::ids::Path;
use pando_protocol::mail::{FlowStage, FlowStatus, MessageStatus, Requester};
use pando_protocol::rejection::Rejection;
use pando_supervision::mail::report;

use super::{PageContent, PageVisit, keys, message, scheduled};
use crate::web::action::PageAction;
use crate::web::address::PageAddress;
use crate::web::survey::StateSurvey;
use crate::web::widgets::{PageTone, ago, badge, card, excerpt, figure, number, sentence, table};

/// The link to the flow that has begun with this id.
pub fn link(mailbox: &Path, id: &str) -> Html {
    html! { a href=(PageAddress::at("flow", mailbox).with("id", id)) { (excerpt(id)) } }
}

/// The fact that leads from a message to its flow. It is empty if there is no flow, or if the user may not see it.
pub fn fact(at: &Path, number: u64, survey: &StateSurvey) -> Html {
    let cluster = &survey.cluster;
    let flow = cluster.mailbox(at).and_then(|mailbox| {
        let kept = || mailbox.results.all().get(&number).map(|result| &result.content);
        let number = mailbox.content_of(number).or_else(kept)?.flow()?;
        let flow = cluster.flows.all().get(&number)?;
        (survey.shows(&flow.origin) && cluster.mailbox(&flow.origin)?.flows.has_begun(number)).then_some(flow)
    });
    html! { @if let Some(flow) = flow { dt { "Flow" } dd { (link(&flow.origin, &flow.id)) } } }
}

/// The flow that has begun with this id, and the status of its first message.
pub fn find(path: &Path, id: &str, survey: &StateSurvey) -> Result<(FlowStatus, MessageStatus), Rejection> {
    let status = report::status(&survey.cluster, path, id, &Requester::Operator)?;
    let found = status.and_then(|mut status| Some((status.flow.take()?, status)));
    found.ok_or_else(|| Rejection::WrongState {
        path: path.clone(),
        why: format!(
            "knows no flow with the first id {:?}: a flow is forgotten ten minutes after its last message and dead letter",
            excerpt(id)
        ),
    })
}

pub fn page(path: &Path, id: &str, visit: &PageVisit) -> Result<PageContent, Rejection> {
    let survey = &*visit.survey;
    let (flow, first) = find(path, id, survey)?;
    let total = |count: fn(&FlowStage) -> u64| number(flow.stages.iter().map(count).sum::<u64>());
    let title = format!("Flow {}", excerpt(id));
    let body = html! {
        div.head {
            h1 { (title) } (message::stage_badge(first.stage))
            @if !first.stage.has_ended() {
                div.buttons { (PageAction::CancelFlow(path.clone(), id.into()).button(visit)) }
            }
        }
        div.figures {
            (figure("Waiting", total(|stage| stage.waiting), ""))
            (figure("Running", total(|stage| stage.running), ""))
            (figure("Done", total(|stage| stage.done), ""))
            (figure("Dead", total(|stage| stage.dead), ""))
            (figure("Removed", total(|stage| stage.removed), ""))
        }
        (stages(&flow.stages, survey))
        div.card { dl.facts {
            @if let Some(why) = &first.why { dt { "Why" } dd { (sentence(why.lines().next().unwrap_or_default())) } }
            dt { "First message" } dd {
                @if has_page(path, &first, survey) { (message::link(path, first.number, id)) } @else { (excerpt(id)) }
                " to " (mailbox_link(path, survey))
            }
            dt { "Began" } dd { (ago(flow.began)) }
            @if let Some(due) = first.due { dt { "Due" } dd { (scheduled::moment(due)) } }
            @if let Some(ended) = flow.ended { dt { "Ended" } dd { (ago(ended)) } }
            @if let Some(then) = &flow.then {
                dt { "Notice to" } dd {
                    (mailbox_link(then, survey))
                    @if flow.notice_waits { " " (badge(PageTone::Warning, "waits")) " That mailbox is full or missing." }
                }
            }
            @if first.key.is_some() { dt { "Key" } dd { (keys::link(path, first.key.as_deref())) } }
            (message::tenant(first.tenant.as_deref()))
        } }
        @if let Some(payload) = &first.payload { (message::bytes_card("Payload", payload)) }
        @if let Some(reply) = &first.reply { (message::bytes_card("Reply", reply)) }
    };
    Ok(PageContent::new("Mailboxes", title, body))
}

/// Whether the first message is scheduled, waits, runs or is dead. Otherwise its flow's page says all that is known.
pub fn has_page(path: &Path, first: &MessageStatus, survey: &StateSurvey) -> bool {
    let mailbox = survey.cluster.mailbox(path);
    mailbox.is_some_and(|mailbox| mailbox.content_of(first.number).is_some())
}

fn stages(stages: &[FlowStage], survey: &StateSurvey) -> Html {
    let rows = stages.iter().map(|stage| {
        let counts = [stage.waiting, stage.running, stage.done, stage.dead, stage.removed];
        let [waiting, running, done, dead, removed] = counts.map(|count| html! { (number(count)) });
        let error = stage.last_error.as_deref().filter(|_| survey.shows(&stage.mailbox));
        let error = html! { @if let Some(error) = error { samp { (excerpt(error)) } } };
        let name = mailbox_link(&stage.mailbox, survey);
        (
            stage.mailbox.to_string(),
            [name, waiting, running, done, dead, removed, error],
        )
    });
    let columns = [
        ("Mailbox", "name"),
        ("Waiting", "number"),
        ("Running", "number wide"),
        ("Done", "number wide"),
        ("Dead", "number"),
        ("Removed", "number wide"),
        ("Last error", "text"),
    ];
    card("Stages", html! {}, table(columns, rows, "It has no stages."))
}

/// A flow may reach mailboxes that are gone, or that the user may not see. Those get no link.
fn mailbox_link(path: &Path, survey: &StateSurvey) -> Html {
    let is_there = survey.shows(path) && survey.cluster.mailbox(path).is_some();
    html! { @if is_there { a href=(PageAddress::at("mailbox", path)) { (path) } } @else { (path) } }
}
