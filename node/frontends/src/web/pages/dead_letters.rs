//! Renders the dead letters of a mailbox: their errors in groups, and the list from which the user selects some.

use std::collections::BTreeMap;

use maud::{Html, html};
use pando_node_api::problems::letter_errors::{error_of, group_of};
use pando_protocol::mail::{DeathKind, MailboxRow};
use pando_protocol::rejection::Rejection;
use pando_supervision::mail::DeadLetter;

use super::{PageVisit, keys, message};
use crate::web::action::{PageAction, letters};
use crate::web::plots::clock;
use crate::web::sorting::{self, SortKey};
use crate::web::widgets::{
    ago, card, choice, counted, excerpt, filter, number, paged, shortened, sortable_table, table, variant_name,
};

/// The largest groups are shown.
const GROUPS_SHOWN: usize = 10;
/// A row shows this many bytes of a payload.
const PAYLOAD_SHOWN: usize = 80;

/// A dead letter with its number.
type Numbered<'a> = (u64, &'a DeadLetter);

pub fn cards(row: &MailboxRow, visit: &PageVisit) -> Result<Html, Rejection> {
    let path = &row.path;
    let address = &visit.address;
    let letter = |number| Some((number, &**visit.survey.cluster.mailbox(path)?.dead.get(&number)?));
    let mut found: Vec<Numbered<'_>> = letters::selected(path, visit)?
        .into_iter()
        .rev()
        .filter_map(letter)
        .collect();
    let groups = groups(&found, visit);
    sorting::sort(address, &mut found, |(number, letter), column| match column {
        "id" => SortKey::text(
            letter
                .content
                .id()
                .map_or_else(|| format!("#{number:020}"), ToString::to_string),
        ),
        "cause" => SortKey::text(letter.kind.as_str()),
        "error" => SortKey::text(shortened(error_of(letter), PAYLOAD_SHOWN)),
        _ => SortKey::number(letter.wall),
    });
    let redrive =
        Some(PageAction::Redrive(path.clone())).filter(|action| !row.closed && action.is_allowed(&visit.caller));
    let purge = Some(PageAction::PurgeDead(path.clone())).filter(|action| action.is_allowed(&visit.caller));
    let may_select = (redrive.is_some() || purge.is_some()) && !found.is_empty();
    let (range, pager) = paged(address, found.len());
    let rows = found[range].iter().map(|&(number, letter)| {
        let id = letter.content.shown_id(number);
        let name = html! {
            @if may_select { input type="checkbox" form="ticked" name="number" value=(number) aria-label={ "Select " (excerpt(&id)) }; }
            (message::link(path, number, &id))
        };
        let error = html! {
            (excerpt(error_of(letter)))
            samp.payload { (excerpt(&shortened(&letters::payload_start(letter), PAYLOAD_SHOWN))) }
        };
        let key = keys::link(path, letter.content.key().map(|key| &**key));
        let tenant = html! { @if let Some(name) = letter.content.tenant() { (excerpt(name)) } };
        (number.to_string(), [name, key, tenant, ago(letter.wall), html! { (variant_name(letter.kind)) }, error])
    });
    let if_empty = if row.dead == 0 {
        "There are no dead letters."
    } else {
        "No dead letter matches this filter."
    };
    let columns = [
        ("Id", "name sorts"),
        ("Key", "wide"),
        ("Tenant", "name wide"),
        ("Died", "wide muted sorts"),
        ("Cause", "wide sorts"),
        ("Error", "text sorts"),
    ];
    let causes: Vec<_> = DeathKind::KNOWN.iter().copied().map(DeathKind::as_str).collect();
    let tools = html! {
        @if row.dead > 0 { (filter(address, "Filter by error or payload", choice(address, "cause", "all causes", &causes))) }
        @if may_select { div.buttons { @for action in redrive.iter().chain(&purge) { (action.button(visit)) } } }
    };
    let list = html! {
        div role="group" aria-label="Dead letters to select" { (sortable_table(Some(address), columns, rows, if_empty)) }
        @if may_select {
            form #ticked .pager action="./action" {
                input type="hidden" name="path" value=(path);
                input type="hidden" name="ticked" value="1";
                @if redrive.is_some() { button name="do" value="redrive" { "Redrive selected" } }
                @if purge.is_some() { button name="do" value="purge" { "Purge selected" } }
            }
        }
        (pager)
    };
    Ok(html! { (groups) (card("Dead letters", tools, list)) })
}

/// Each group links to the list of its letters, whose buttons then cover exactly that group.
fn groups(newest_first: &[Numbered<'_>], visit: &PageVisit) -> Html {
    let mut groups = BTreeMap::<u32, (usize, &DeadLetter, u64)>::new();
    for (_, letter) in newest_first {
        let (count, _, first) = groups
            .entry(group_of(error_of(letter)))
            .or_insert((0, letter, letter.wall));
        *count += 1;
        *first = letter.wall.min(*first);
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, (count, ..))| std::cmp::Reverse(*count));
    let all = visit
        .address
        .clone()
        .with("done", "")
        .with("page", "")
        .with("error", "");
    let rows = groups.iter().take(GROUPS_SHOWN).map(|(group, (count, newest, first))| {
        let error = html! { a href=(all.clone().with("error", group)) { (excerpt(error_of(newest))) } };
        let first = html! { (clock(*first)) " UTC, " (ago(*first)) };
        (
            group.to_string(),
            [error, html! { (number(*count)) }, first, ago(newest.wall)],
        )
    });
    let columns = [
        ("Error", "text"),
        ("Letters", "number"),
        ("First", "number wide muted"),
        ("Last", "number wide muted"),
    ];
    let is_narrowed = !visit.address.text("error").is_empty();
    let tools = html! {
        @if is_narrowed { a href=(all) { "All errors" } }
        @if let more @ 1.. = groups.len().saturating_sub(GROUPS_SHOWN) {
            span.muted { (counted(more, "rarer error is", "rarer errors are")) " not shown" }
        }
    };
    html! { @if !groups.is_empty() || is_narrowed { (card("Errors", tools, table(columns, rows, "No letter has this error."))) } }
}
