//! The list of mailboxes, and the page of one with its dead letters.

use maud::{Markup, html};
use pando_protocol::mail::{DeathKind, MailboxRow};
use pando_protocol::rejection::Rejection;
use pando_supervision::mail::report::{self, Page};

use super::{PageContent, PageVisit, keys, message, scheduled};
use crate::web::action::{PageAction, letters};
use crate::web::address::PageAddress;
use crate::web::problems::blockage;
use crate::web::widgets::{
    PageTone, ago, badge, card, choice, excerpt, figure, filter, member_link, node_link, number, paged, sentence,
    since, size, table, word,
};

/// The page of a mailbox shows so many waiting messages, and so many workers.
pub(super) const SHOWN: usize = 20;

pub fn list_page(visit: &PageVisit) -> PageContent {
    let mut mailboxes: Vec<_> = visit.survey.mailboxes().iter().collect();
    mailboxes.sort_by_key(|row| state(row).0);
    let (range, pager) = paged(&visit.address, mailboxes.len());
    let columns = [
        ("Mailbox", "name"),
        ("State", ""),
        ("Waiting", "number"),
        ("In flight", "number wide"),
        ("Dead", "number"),
        ("Sent per minute", "number wide"),
        ("Done per minute", "number wide"),
        ("Oldest", "number wide"),
    ];
    let rows = mailboxes[range].iter().map(|row| {
        let [waiting, in_flight, dead, sent, done] =
            [row.waiting, row.in_flight, row.dead, row.enqueued_per_minute, row.done_per_minute]
                .map(|count| html! { (number(count)) });
        let (name, (tone, state)) =
            (html! { a href=(PageAddress::at("mailbox", &row.path)) { (row.path) } }, state(row));
        (row.path.to_string(), [name, badge(tone, state), waiting, in_flight, dead, sent, done, oldest(row, visit)])
    });
    let table = table(columns, rows, "There are no mailboxes. A child gets one with the key mailbox in its spec.");
    PageContent::new("Mailboxes", "Mailboxes", html! { h1 { "Mailboxes" } div.card { (table) (pager) } })
}

pub fn page(visit: &PageVisit) -> Result<PageContent, Rejection> {
    let row = visit.survey.mailbox(&visit.address.path()?)?;
    let (path, (tone, state)) = (&row.path, state(row));
    let toggle = if row.paused { PageAction::Resume } else { PageAction::Pause };
    let body = html! {
        div.head {
            h1 { "Mailbox " (path) } (badge(tone, state))
            @if !row.closed { div.buttons { (toggle(path.clone()).button(visit)) } }
        }
        @if let Some(why) = &row.blocked { p.banner.warning { strong { "Nothing is delivered: " } (sentence(why)) } }
        div.figures {
            (figure("Waiting", number(row.waiting), ""))
            @if row.oldest_ms.is_some() { (figure("Oldest", oldest(row, visit), "")) }
            (figure("In flight", number(row.in_flight), ""))
            @if row.scheduled > 0 { (figure("Scheduled", number(row.scheduled), "")) }
            (figure("Done", number(row.done), &format!("{} per minute", number(row.done_per_minute))))
            (figure("Dead letters", number(row.dead), ""))
            (figure("Size", size(row.bytes), &format!("of {}", size(row.max_bytes))))
        }
        (dead_letters(row, visit)?)
        @if row.waiting + row.in_flight > 0 { (queue(row, visit)?) }
        (keys::first(path, visit)?)
        @if row.scheduled > 0 { (scheduled::messages(row, visit)?) }
        @if !row.schedules.is_empty() { (scheduled::schedules(row)) }
        @if !row.closed { (workers(row)) }
    };
    Ok(PageContent::new("Mailboxes", format!("Mailbox {path}"), body))
}

fn state(row: &MailboxRow) -> (PageTone, &'static str) {
    match row {
        MailboxRow { closed: true, .. } => (PageTone::Quiet, "closed"),
        MailboxRow { paused: true, .. } => (PageTone::Quiet, "paused"),
        _ if blockage(row).is_some() => (PageTone::Warning, "blocked"),
        MailboxRow { dead: 1.., .. } => (PageTone::Warning, "dead letters"),
        _ => (PageTone::Good, "healthy"),
    }
}

fn oldest(row: &MailboxRow, visit: &PageVisit) -> Markup {
    html! { @if let Some(age) = row.oldest_ms { (since(visit.survey.wall.saturating_sub(age))) } }
}

fn dead_letters(row: &MailboxRow, visit: &PageVisit) -> Result<Markup, Rejection> {
    let (path, address) = (&row.path, &visit.address);
    let mut numbers = letters::selected(path, visit)?;
    numbers.reverse();
    let (range, pager) = paged(address, numbers.len());
    let rows = numbers[range].iter().filter_map(|&number| {
        let letter = visit.survey.cluster.mailbox(path)?.dead.get(&number)?;
        let link = message::link(path, number, &letter.content.shown_id(number));
        let key = keys::link(path, letter.content.key().map(|key| &**key));
        Some((
            number.to_string(),
            [link, key, ago(letter.wall), html! { (word(letter.kind)) }, html! { (excerpt(&letter.why)) }],
        ))
    });
    let if_empty = if row.dead == 0 { "There are no dead letters." } else { "No dead letter matches this filter." };
    let columns = [("Id", "name"), ("Key", "wide"), ("Died", "wide muted"), ("Cause", "wide"), ("Why", "text")];
    let table = table(columns, rows, if_empty);
    let causes: Vec<_> = DeathKind::KNOWN.iter().copied().map(DeathKind::as_str).collect();
    let tools = html! {
        @if row.dead > 0 {
            (filter(address, "Filter by error", choice(address, "cause", "all causes", &causes)))
        }
        @if !numbers.is_empty() {
            div.buttons {
                @if !row.closed { (PageAction::Redrive(path.clone()).button(visit)) }
                (PageAction::PurgeDead(path.clone()).button(visit))
            }
        }
    };
    Ok(card("Dead letters", tools, html! { (table) (pager) }))
}

fn queue(row: &MailboxRow, visit: &PageVisit) -> Result<Markup, Rejection> {
    let first =
        report::messages(&visit.survey.cluster, &row.path, Page { after: 0, limit: SHOWN as u32, whole: false })?;
    let rows = first.iter().map(|message| {
        let (link, payload) =
            (message::link(&row.path, message.number, &message.id), html! { samp { (excerpt(&message.payload)) } });
        let key = keys::link_of(&row.path, &message.headers);
        (message.number.to_string(), [link, key, ago(message.enqueued), html! { (word(message.state)) }, payload])
    });
    let table = table(
        [("Id", "name"), ("Key", "wide"), ("Sent", "wide muted"), ("State", "wide"), ("Payload", "text")],
        rows,
        "No message waits.",
    );
    Ok(card("Oldest messages", PageAction::PurgeWaiting(row.path.clone()).button(visit), table))
}

fn workers(row: &MailboxRow) -> Markup {
    let mut workers: Vec<_> = row.workers.iter().collect();
    workers.sort_by_key(|worker| (!worker.sick, worker.node.is_some()));
    let rows = workers.iter().take(SHOWN).map(|worker| {
        let state = match (worker.sick, &worker.node) {
            (true, _) => badge(PageTone::Bad, "sick"),
            (false, None) => badge(PageTone::Warning, "not ready"),
            (false, Some(_)) => badge(PageTone::Good, "ready"),
        };
        let (held, done) = (html! { (worker.in_flight) " of " (worker.prefetch) }, html! { (number(worker.done)) });
        (worker.path.to_string(), [member_link(&worker.path), state, node_link(worker.node.as_ref()), held, done])
    });
    let columns =
        [("Worker", "name"), ("State", ""), ("Node", "wide"), ("In flight", "number wide"), ("Done", "number")];
    card(
        "Workers",
        html! { a href=(PageAddress::at("tree", &row.path)) { "All workers" } },
        table(columns, rows, "It has no workers."),
    )
}
