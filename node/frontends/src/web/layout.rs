//! Renders the frame of every page: navigation, search, the age of the data and the warnings about it.

use std::collections::BTreeMap;

use maud::{DOCTYPE, Html, html};
use pando_client::page::PageResponse;
use pando_node_api::Caller;
use pando_protocol::human;
use pando_protocol::ids::NodeName;
use pando_protocol::message::ViewAge;

use super::pages::{PageContent, PageVisit};
use super::widgets::{ago, counted, number};
use super::{action, assets};

const SECTIONS: [(&str, &str); 5] = [
    ("Overview", "./"),
    ("Trees", "./trees"),
    ("Mailboxes", "./mailboxes"),
    ("Nodes", "./nodes"),
    ("Events", "./events"),
];

/// Who shows a page to whom.
pub struct PageFrame {
    pub cluster: String,
    pub node: NodeName,
    pub voters: BTreeMap<NodeName, String>,
    pub caller: Option<Caller>,
    pub view: Option<ViewAge>,
    pub version: String,
}

impl PageFrame {
    /// The whole document. `visit` is `None` if the page shows nothing of the state.
    pub fn around(&self, content: PageContent, visit: Option<&PageVisit>) -> PageResponse {
        let problems = visit.map_or(0, |visit| visit.survey.problems().all.len());
        // A confirmation must not change while the user reads it, and a search of the stored log costs too much to repeat.
        let is_live = visit.is_some_and(|visit| !matches!(visit.address.page(), "action" | "stored-log"));
        let age = self.view.as_ref().map_or(0, |view| view.age_ms);
        let document = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { @if problems > 0 { "(" (problems) ") " } (content.title) " · " (self.cluster) " · Pando" }
                    link rel="icon" href=(assets::address("icon.svg"));
                    link rel="stylesheet" href=(assets::address("style.css"));
                    script type="module" src=(assets::address("live.js")) {}
                }
                body data-version=[is_live.then_some(&self.version)] data-now=(human::now()) data-age=(age) {
                    header {
                        a.skip href="#main" { "Skip to the content" }
                        a.brand href="./" {
                            img src=(assets::address("icon.svg")) alt="" width="26" height="26";
                            "Pando " span { (self.cluster) }
                        }
                        @if let Some(caller) = &self.caller { (navigation(content.section, problems, caller)) (search(visit)) }
                        @if is_live { div #live hidden { span #age .badge {} button #pause type="button" { "Pause" } } }
                    }
                    main #main tabindex="-1" {
                        @if let Some(visit) = visit {
                            div #offline .banner.bad role="alert" hidden { (self.offline()) }
                            (action::receipt(&visit.address))
                        }
                        div #content data-live { (self.leaderless()) (content.body) }
                    }
                    footer #footer data-live { (self.footer(visit)) }
                }
            }
        };
        PageResponse::new(content.status, "text/html", document.into_string())
    }

    /// Every page carries this text, because a dead node cannot send it.
    fn offline(&self) -> Html {
        let others: Vec<_> = self.voters.iter().filter(|(name, _)| **name != self.node).collect();
        html! {
            p #other-nodes data-live {
                strong { "This page gets no answer from " (self.node) ". " } "It shows old data and keeps trying. "
                @if !others.is_empty() {
                    "The other voters have the same page: "
                    @for (index, (name, address)) in others.iter().enumerate() {
                        @if index > 0 { ", " }
                        strong { (name) } " on " (address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host))
                    }
                    ". " code { "pando dashboard" } " finds one that is up, as long as the command runs."
                }
            }
        }
    }

    fn leaderless(&self) -> Html {
        html! {
            @if let Some(view) = self.view.as_ref().filter(|view| view.leader.is_none()) {
                p #leaderless .banner.bad role="alert" {
                    strong { (self.node) " has no leader. " } "This page shows what it knew "
                    span aria-live="off" { (ago(human::now().saturating_sub(view.age_ms))) } "."
                }
            }
        }
    }

    fn footer(&self, visit: Option<&PageVisit>) -> Html {
        html! {
            span {
                "Served by " (self.node)
                @if let Some(visit) = visit {
                    @if let Some(leader) = &visit.survey.leader { " · " (leader) " leads" }
                    noscript { " · " (pando_protocol::timestamp::full(visit.survey.wall)) }
                }
            }
            @if let Some(caller) = &self.caller {
                span { "Logged in as " strong { (caller) } " with the role " (caller.role)
                    @if let Some(within) = &caller.within { " for " (within) }
                }
                @if caller.token.is_some() { form method="post" action="./logout" { button { "Log out" } } }
            }
        }
    }
}

fn navigation(current: &str, problems: usize, caller: &Caller) -> Html {
    html! {
        nav #sections data-live aria-label="Sections" {
            @for (name, address) in SECTIONS.into_iter().filter(|(name, _)| *name != "Nodes" || caller.within.is_none()) {
                a href=(address) aria-current=[(name == current).then_some("page")] {
                    (name)
                    @if address == "./" && problems > 0 {
                        span.count aria-hidden="true" { (number(problems)) }
                        span.unseen { ", " (counted(problems, "problem", "problems")) }
                    }
                }
            }
        }
    }
}

fn search(visit: Option<&PageVisit>) -> Html {
    html! {
        form role="search" action="./search" {
            input #search type="search" name="q" value=[visit.map(|visit| visit.address.text("q"))] maxlength="1100"
                placeholder="Search path, id or run" aria-label="Search" aria-keyshortcuts="/";
        }
    }
}
