//! Renders the cron schedules and the scheduled messages on the page of a mailbox.

use maud::{Html, html};
use pando_protocol::mail::MailboxRow;
use pando_protocol::rejection::Rejection;
use pando_protocol::timestamp;
use pando_supervision::mail::report::{self, Page};

use super::mailboxes::SHOWN;
use super::{PageVisit, keys, message};
use crate::web::widgets::{ago, card, excerpt, number, sentence, table};

pub fn schedules(row: &MailboxRow) -> Html {
    let mut schedules: Vec<_> = row.schedules.iter().enumerate().collect();
    schedules.sort_by_key(|(_, one)| (one.problem.is_none(), one.next));
    let rows = schedules.into_iter().take(SHOWN).map(|(index, one)| {
        let cells = [
            html! { samp { (excerpt(&one.cron)) } },
            html! { (excerpt(&one.zone)) },
            one.next.map(moment).unwrap_or_default(),
            one.last.map(ago).unwrap_or_default(),
            html! { samp { (excerpt(&one.payload)) } },
            one.problem.as_deref().map(sentence).unwrap_or_default(),
        ];
        (index.to_string(), cells)
    });
    let columns = [
        ("Cron", "name"),
        ("Zone", "wide"),
        ("Next", ""),
        ("Last", "wide muted"),
        ("Payload", "text wide"),
        ("Problem", "text wide"),
    ];
    card(
        "Schedules",
        first_of(row.schedules.len() as u64),
        table(columns, rows, "It has no schedules."),
    )
}

pub fn messages(row: &MailboxRow, visit: &PageVisit) -> Result<Html, Rejection> {
    let page = Page {
        after: 0,
        limit: SHOWN as u32,
        whole: false,
    };
    let rows = report::scheduled(&visit.survey.cluster, &row.path, 0, page)?
        .into_iter()
        .map(|one| {
            let link = message::link(&row.path, one.number, &one.id);
            let due = one.due.map(moment).unwrap_or_default();
            let key = keys::link_of(&row.path, &one.headers);
            (
                one.number.to_string(),
                [
                    link,
                    key,
                    due,
                    ago(one.enqueued),
                    html! { samp { (excerpt(&one.payload)) } },
                ],
            )
        });
    let columns = [
        ("Id", "name"),
        ("Key", "wide"),
        ("Due", ""),
        ("Sent", "wide muted"),
        ("Payload", "text wide"),
    ];
    Ok(card(
        "Scheduled messages",
        first_of(row.scheduled),
        table(columns, rows, "No message is scheduled."),
    ))
}

/// A point in time, to the second.
pub fn moment(at: u64) -> Html {
    let full = timestamp::full(at);
    let shown = full.split('.').next().unwrap_or_default().replace('T', " ");
    html! { time.moment datetime=(full) { (shown) " UTC" } }
}

fn first_of(count: u64) -> Html {
    html! { @if count > SHOWN as u64 { span.muted { "The next " (SHOWN) " of " (number(count)) } } }
}
