//! Renders the list of mailboxes, and the page of one.

use maud::{Html, html};
use pando_node_api::problems::blockage;
use pando_node_api::problems::letter_errors::error_of_attempt;
use pando_protocol::health::HealthLevel;
use pando_protocol::keyed::Marks;
use pando_protocol::mail::{MailboxRow, WorkerRow};
use pando_protocol::rejection::Rejection;
use pando_supervision::mail::report::{self, Page};
use pando_supervision::report::sleep::backlog_of_rate;

use super::{PageContent, PageVisit, dead_letters, keys, message, scheduled, trends};
use crate::web::action::PageAction;
use crate::web::address::PageAddress;
use crate::web::problems;
use crate::web::sorting::{self, SortKey};
use crate::web::widgets::{
    PageTone, ago, badge, card, choice, excerpt, figure, filter, member_link, node_link, number, paged, sentence,
    since, size, sortable_table, table, unknown_badge, variant_name,
};

/// The page of a mailbox shows this many waiting messages, and this many workers.
pub(super) const SHOWN: usize = 20;

pub fn list_page(visit: &PageVisit) -> PageContent {
    let address = &visit.address;
    let text = visit.address.text("text").to_lowercase();
    let only_problems = address.text("show") == "problems";
    let is_shown = |row: &&MailboxRow| {
        row.path.as_str().contains(&text) && (!only_problems || state(row, visit).0 < PageTone::Quiet)
    };
    let mut mailboxes: Vec<_> = visit.survey.mailboxes().iter().filter(is_shown).collect();
    mailboxes.sort_by_cached_key(|row| (state(row, visit).0, std::cmp::Reverse(row.waiting)));
    sorting::sort(address, &mut mailboxes, |row, column| match column {
        "state" => SortKey::number(state(row, visit).0 as u8),
        "waiting" => SortKey::number(row.waiting),
        "in flight" => SortKey::number(row.in_flight),
        "dead" => SortKey::number(row.dead),
        "sent per minute" => SortKey::number(row.enqueued_per_minute),
        "done per minute" => SortKey::number(row.done_per_minute),
        "oldest" => SortKey::Number(row.oldest_ms),
        _ => SortKey::text(&row.path),
    });
    let (range, pager) = paged(address, mailboxes.len());
    let columns = [
        ("Mailbox", "name sorts"),
        ("State", "sorts"),
        ("Waiting", "number sorts"),
        ("In flight", "number wide sorts"),
        ("Dead", "number sorts"),
        ("Sent per minute", "number wide sorts"),
        ("Done per minute", "number wide sorts"),
        ("Oldest", "number wide sorts"),
    ];
    let rows = mailboxes[range].iter().map(|row| {
        let [waiting, in_flight, dead, sent, done] = [
            row.waiting,
            row.in_flight,
            row.dead,
            row.enqueued_per_minute,
            row.done_per_minute,
        ]
        .map(|count| html! { (number(count)) });
        let name = html! { a href=(PageAddress::at("mailbox", &row.path)) { (row.path) } };
        let (tone, state) = state(row, visit);
        (
            row.path.to_string(),
            [
                name,
                badge(tone, &state),
                waiting,
                in_flight,
                dead,
                sent,
                done,
                oldest(row, visit),
            ],
        )
    });
    let if_empty = match visit.survey.mailboxes() {
        [] => "There are no mailboxes. A child gets one with the key mailbox in its spec.",
        _ => "Nothing matches this filter.",
    };
    let list = html! { (sortable_table(Some(address), columns, rows, if_empty)) (pager) };
    let tools = filter(address, "Filter by path", choice(address, "show", "all", &["problems"]));
    PageContent::new(
        "Mailboxes",
        "Mailboxes",
        html! { h1 { "Mailboxes" } (card("Queues", tools, list)) },
    )
}

pub fn page(visit: &PageVisit) -> Result<PageContent, Rejection> {
    let row = visit.survey.mailbox(&visit.address.path()?)?;
    let path = &row.path;
    let (tone, state) = state(row, visit);
    let toggle = if row.paused {
        PageAction::Resume
    } else {
        PageAction::Pause
    };
    let body = html! {
        div.head {
            h1 { "Mailbox " (path) } (badge(tone, &state))
            @if !row.closed { div.buttons { (toggle(path.clone()).button(visit)) } }
        }
        @if let Some(why) = &row.blocked { p.banner.warning { strong { "Nothing is delivered: " } (sentence(why)) } }
        @if let Some(why) = backlog_of_rate(&visit.survey.cluster, path) { p.muted { "Its " (why) "." } }
        (problems::banners(path.as_str(), visit))
        div.figures {
            (figure("Waiting", number(row.waiting), ""))
            @if row.oldest_ms.is_some() { (figure("Oldest", oldest(row, visit), "")) }
            (figure("In flight", number(row.in_flight), ""))
            @if row.scheduled > 0 { (figure("Scheduled", number(row.scheduled), "")) }
            @if row.flows > 0 { (figure("Flows", number(row.flows), "")) }
            (figure("Done", number(row.done), &format!("{} per minute", number(row.done_per_minute))))
            (figure("Dead letters", number(row.dead), ""))
            (figure("Size", size(row.bytes), &format!("of {}", size(row.max_bytes))))
        }
        (trends::of_mailbox(path, &visit.survey))
        (dead_letters::cards(row, visit)?)
        @if !row.tenants.is_empty() { (tenants(row)) }
        @if row.waiting + row.in_flight > 0 { (queue(row, visit)?) }
        (keys::first(path, visit)?)
        @if row.scheduled > 0 { (scheduled::messages(row, visit)?) }
        @if !row.schedules.is_empty() { (scheduled::schedules(row)) }
        @if !row.closed { (workers(row, visit)) }
    };
    Ok(PageContent::new("Mailboxes", format!("Mailbox {path}"), body))
}

/// The health of the mailbox's member. If that has no problem, the word tells why nothing is delivered.
fn state(row: &MailboxRow, visit: &PageVisit) -> (PageTone, String) {
    match visit.survey.health_of_mailbox(&row.path) {
        None => (PageTone::Quiet, "closed".into()),
        Some(_) if row.closed => (PageTone::Quiet, "closed".into()),
        Some(health) if row.paused && health.level > HealthLevel::Unknown => (PageTone::Quiet, "paused".into()),
        Some(health) if health.level == HealthLevel::Healthy && blockage(row).is_some() => {
            (PageTone::Warning, "blocked".into())
        }
        Some(health) if health.level == HealthLevel::Healthy && row.workers.iter().all(WorkerRow::is_asleep) => {
            (PageTone::Good, "asleep".into())
        }
        Some(health) => (PageTone::of_health(health), health.word()),
    }
}

fn oldest(row: &MailboxRow, visit: &PageVisit) -> Html {
    html! { @if let Some(age) = row.oldest_ms { (since(visit.survey.wall.saturating_sub(age))) } }
}

fn tenants(row: &MailboxRow) -> Html {
    let rows = row.tenants.iter().enumerate().map(|(place, tenant)| {
        let name = match &tenant.name {
            Some(name) => html! { (excerpt(name)) },
            None => html! { em.muted { "without a tenant" } },
        };
        let state = html! { @if tenant.paused { (badge(PageTone::Warning, "paused for room")) } };
        (place.to_string(), [name, state, html! { (number(tenant.messages)) }])
    });
    let remark = html! {
        @if row.tenant_count > row.tenants.len() as u64 {
            span.muted { "The largest " (row.tenants.len()) " of " (number(row.tenant_count)) }
        }
    };
    let columns = [("Tenant", "name"), ("State", ""), ("Messages", "number")];
    card("Tenants", remark, table(columns, rows, "No message names a tenant."))
}

fn queue(row: &MailboxRow, visit: &PageVisit) -> Result<Html, Rejection> {
    let first = report::messages(
        &visit.survey.cluster,
        &row.path,
        Page {
            after: 0,
            limit: SHOWN as u32,
            whole: false,
        },
    )?;
    let rows = first.iter().map(|message| {
        let link = message::link(&row.path, message.number, &message.id);
        let payload = html! { samp { (excerpt(&message.payload)) } };
        let Marks { key, tenant, .. } = Marks::take_from(&mut message.headers.clone());
        let stored = visit
            .survey
            .cluster
            .mailbox(&row.path)
            .and_then(|mailbox| mailbox.messages.get(message.number));
        let error = stored.and_then(|stored| error_of_attempt(stored.failure_record.as_ref()?.attempts.last()?));
        let payload = html! { (payload) @if let Some(error) = error { br; "Last error: " samp { (excerpt(error)) } } };
        (
            message.number.to_string(),
            [
                link,
                keys::link(&row.path, key.as_deref()),
                html! { @if let Some(name) = tenant { (excerpt(&name)) } },
                ago(message.enqueued),
                html! { (variant_name(message.state)) },
                payload,
                message::buttons(&row.path, message.number, visit),
            ],
        )
    });
    let table = table(
        [
            ("Id", "name"),
            ("Key", "wide"),
            ("Tenant", "name wide"),
            ("Sent", "wide muted"),
            ("State", "wide"),
            ("Payload", "text"),
            ("Action", "number"),
        ],
        rows,
        "No message waits.",
    );
    Ok(card(
        "Oldest messages",
        PageAction::PurgeWaiting(row.path.clone()).button(visit),
        table,
    ))
}

fn workers(row: &MailboxRow, visit: &PageVisit) -> Html {
    let mut workers: Vec<_> = row.workers.iter().collect();
    workers.sort_by_key(|worker| (!worker.sick, worker.is_asleep(), worker.node.is_some()));
    let rows = workers.iter().take(SHOWN).map(|worker| {
        let state = match (worker.sick, &worker.node) {
            _ if visit.survey.leader.is_none() => unknown_badge(),
            (true, _) => badge(PageTone::Bad, "sick"),
            _ if worker.is_asleep() => badge(PageTone::Quiet, "asleep"),
            (false, None) => badge(PageTone::Warning, "not ready"),
            (false, Some(_)) => badge(PageTone::Good, "ready"),
        };
        let held = html! { @if !worker.is_asleep() { (worker.in_flight) " of " (worker.prefetch) } };
        let done = html! { (number(worker.done)) };
        (
            worker.path.to_string(),
            [
                member_link(&worker.path),
                state,
                node_link(worker.node.as_ref()),
                held,
                done,
            ],
        )
    });
    let columns = [
        ("Worker", "name"),
        ("State", ""),
        ("Node", "wide"),
        ("In flight", "number wide"),
        ("Done", "number"),
    ];
    card(
        "Workers",
        html! { a href=(PageAddress::at("tree", &row.path)) { "All workers" } },
        table(columns, rows, "It has no workers."),
    )
}
