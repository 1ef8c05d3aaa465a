//! Renders the pages of the dashboard. Each is a function from the state and an address to HTML.

mod dead_letters;
mod events;
pub mod flow;
mod job;
mod keys;
mod log;
mod mailboxes;
mod member;
mod message;
mod nodes;
mod overview;
mod scheduled;
mod search;
mod spec;
mod timeline;
mod trees;
mod trends;

use std::sync::Arc;

use maud::{Html, html};
use pando_node_api::Caller;
use pando_protocol::ids::Path;
use pando_protocol::message::{Found, Query};
use pando_protocol::rejection::Rejection;
use pando_supervision::Cluster;

use super::action;
use super::address::PageAddress;
use super::stored_log::StoredLines;
use super::survey::StateSurvey;
use super::tails::LogTail;
use super::widgets::{PAGE_ROWS, hidden, sentence};

/// Everything from which a page is made.
#[derive(Clone)]
pub struct PageVisit {
    pub survey: Arc<StateSurvey>,
    pub address: PageAddress,
    pub caller: Caller,
    /// The log that [`followed_log`] named.
    pub tail: Option<LogTail>,
    /// The result of a search of the stored log.
    pub stored: Option<Arc<StoredLines>>,
    /// The answer to [`remote_query`], if it has arrived.
    pub remote: Option<Arc<Found>>,
    /// Why the submitted form is shown again.
    pub error_banner: Option<String>,
}

/// The part of a page that differs from other pages.
pub struct PageContent {
    pub status: u16,
    /// The entry of the navigation that it belongs to.
    pub section: &'static str,
    pub title: String,
    pub body: Html,
}

impl PageContent {
    pub fn new(section: &'static str, title: impl ToString, body: Html) -> Self {
        Self {
            status: 200,
            section,
            title: title.to_string(),
            body,
        }
    }
}

/// Makes the page that the address names.
pub fn render(visit: &PageVisit) -> PageContent {
    let page = match visit.address.page() {
        "" => Ok(overview::page(visit)),
        "trees" => Ok(trees::page(visit)),
        "tree" => member::page(visit),
        "log" => log::page(visit),
        "stored-log" => log::stored_page(visit),
        "spec" => spec::page(visit),
        "timeline" => timeline::page(visit),
        "mailboxes" => Ok(mailboxes::list_page(visit)),
        "mailbox" => mailboxes::page(visit),
        "message" => message::page(visit),
        "flow" => visit
            .address
            .path()
            .and_then(|path| flow::page(&path, visit.address.exact("id"), visit)),
        "keys" => keys::list_page(visit),
        "key" => keys::page(visit),
        "nodes" => Ok(nodes::list_page(visit)),
        "node" => nodes::page(visit),
        "events" => events::page(visit),
        "search" => Ok(search::page(visit)),
        "action" => action::page(visit),
        _ => Ok(dead_end(404, "Not found", "There is no such page.")),
    };
    page.unwrap_or_else(|rejection| refusal(&rejection))
}

/// The path whose log the page shows.
pub fn followed_log(address: &PageAddress, cluster: &Cluster) -> Option<Path> {
    address.path().ok().filter(|path| match address.page() {
        "tree" => cluster.process(path).is_some(),
        "log" => is_small(cluster, path),
        _ => false,
    })
}

/// What the page needs to know from other nodes.
pub fn remote_query(address: &PageAddress, survey: &StateSurvey) -> Option<Query> {
    let cluster = &survey.cluster;
    match address.page() {
        "nodes" | "node" => Some(Query::Cluster),
        "tree" => address
            .path()
            .ok()
            .filter(|path| is_small(cluster, path))
            .map(|path| Query::Usage(Some(path))),
        "trees" => {
            let is_small = survey
                .within
                .as_ref()
                .map_or(cluster.members.len() <= PAGE_ROWS, |top| is_small(cluster, top));
            is_small.then(|| Query::Usage(survey.within.clone()))
        }
        _ => None,
    }
}

/// Whether the page changes with each sample.
pub fn has_plots(address: &PageAddress) -> bool {
    matches!(address.page(), "tree" | "mailbox" | "node" | "timeline")
}

/// Whether `path` exists and all members below it fit on one page.
fn is_small(cluster: &Cluster, path: &Path) -> bool {
    let mut count = 0;
    let mut open = vec![path.clone()];
    while let Some(next) = open.pop() {
        let Some(supervisor) = cluster.supervisor(&next) else {
            continue;
        };
        count += supervisor.children.len();
        if count > PAGE_ROWS {
            return false;
        }
        open.extend(supervisor.children.iter().map(|id| next.child(id)));
    }
    cluster.member(path).is_some()
}

/// The page for a refused request.
pub fn refusal(rejection: &Rejection) -> PageContent {
    let (status, title) = match rejection {
        Rejection::NoSuchPath { .. }
        | Rejection::NoSuchTree(_)
        | Rejection::NoSuchNode(_)
        | Rejection::NoMailbox { .. } => (404, "Not found"),
        Rejection::Forbidden { .. } | Rejection::Token(_) => (403, "Not allowed"),
        Rejection::BadRequest(_) => (400, "Not understood"),
        Rejection::NoLeader { .. } | Rejection::Busy { .. } | Rejection::Unknown => (503, "No answer"),
        _ => (409, "Not possible"),
    };
    dead_end(status, title, &rejection.to_string())
}

fn dead_end(status: u16, title: &str, why: &str) -> PageContent {
    let body =
        html! { div.card.dialog { h1 { (title) } p { (sentence(why)) } a.button href="./" { "Go to the overview" } } };
    PageContent {
        status,
        ..PageContent::new("", title, body)
    }
}

/// The form that asks for a token.
pub fn login(address: &PageAddress, error_banner: Option<&str>) -> PageContent {
    let body = html! {
        form.card.dialog method="post" action="./login" {
            h1 { "Log in" }
            @if let Some(error_banner) = error_banner { p.banner.bad role="alert" { (sentence(error_banner)) } }
            p { (sentence("Run `pando dashboard` to log in with your certificate, or enter a token here.")) }
            (hidden(address, &["page", "query"]))
            // Password managers store the token under this name.
            input hidden autocomplete="username" value="token";
            label { "Token" input type="password" name="token" required autofocus autocomplete="current-password"; }
            p.muted { (sentence("An admin can make one with `pando token create NAME --role viewer`.")) }
            button.primary { "Log in" }
        }
    };
    PageContent {
        status: if error_banner.is_some() { 403 } else { 200 },
        ..PageContent::new("", "Log in", body)
    }
}
