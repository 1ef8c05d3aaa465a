//! Renders the page of one tree, supervisor or child.

use maud::{Html, html};
use pando_protocol::ids::Path;
use pando_protocol::live::LiveRun;
use pando_protocol::rejection::Rejection;
use pando_protocol::view::{Explanation, HistoryRow, Kind, State, TreeRow};
use pando_supervision::cluster::Supervisor;
use pando_supervision::tree::revert::spec_to_restore;
use pando_supervision::{Cluster, report};

use super::{PageContent, PageVisit, events, is_small, job, log, trees, trends};
use crate::web::action::PageAction;
use crate::web::address::PageAddress;
use crate::web::widgets::{
    ago, card, counted, excerpt, figure, member_link, node_link, number, sentence, standard_error, table, variant_name,
    when,
};

/// The newest endings that are shown unless the user asks for all.
const ENDINGS_SHOWN: usize = 10;

pub fn page(visit: &PageVisit) -> Result<PageContent, Rejection> {
    let path = visit.address.path()?;
    let explanation = visit.survey.explain(&path)?;
    let row = &explanation.row;
    let body = html! {
        div.head { h1 { (breadcrumbs(&path)) } (trees::health(row, visit)) div.buttons { (buttons(row, visit)) } }
        (figures(row, visit))
        (explanation_card(&explanation, visit))
        (services(&path, visit))
        (trends::of_member(&path, &visit.survey))
        @if row.kind == Kind::Supervisor {
            (trees::members(visit.survey.subtree(&path).iter().skip(1).collect(), Some(path.depth() + 1), "It has no children.", visit))
        } @else {
            (log::lines(visit))
        }
        (history(&path, visit))
        (events::recent(Some(&path), None, visit))
    };
    Ok(PageContent::new("Trees", &path, body))
}

fn breadcrumbs(path: &Path) -> Html {
    let above: Vec<Path> = std::iter::successors(path.parent(), Path::parent).collect();
    html! {
        @for parent in above.iter().rev() {
            span.slash { "/" } a href=(PageAddress::at("tree", parent)) { (parent.name()) }
        }
        span.slash { "/" } (path.name())
    }
}

fn buttons(row: &TreeRow, visit: &PageVisit) -> Html {
    let path = &row.path;
    let cluster = &visit.survey.cluster;
    let is_parent_up = path
        .parent()
        .and_then(|parent| cluster.supervisor(&parent))
        .is_none_or(Supervisor::is_up);
    let actions: &[fn(Path) -> PageAction] = match row.state {
        _ if !is_parent_up => &[],
        State::Failed if cluster.downtime(path).is_none() => &[PageAction::Restart],
        State::Stopped if row.is_asleep() => &[PageAction::Start, PageAction::Stop],
        State::Stopped | State::Finished => &[PageAction::Start],
        _ => &[PageAction::Restart, PageAction::Stop],
    };
    let actions = match job::at(path, visit) {
        Some(job) => job::actions(&job, visit),
        None => actions.iter().map(|action| action(path.clone())).collect(),
    };
    let root = Path::root(&path.tree());
    let mailbox = [Some(path.clone()), path.parent()]
        .into_iter()
        .flatten()
        .find(|at| cluster.mailbox(at).is_some());
    html! {
        a.button href=(PageAddress::at("timeline", path)) { "Timeline" }
        @if visit.survey.shows(&root) { a.button href=(PageAddress::at("spec", &root)) { "Spec" } }
        @if let Some(mailbox) = mailbox { a.button href=(PageAddress::at("mailbox", &mailbox)) { "Mailbox" } }
        @if let Some(supervisor) = cluster.supervisor(path) {
            @if is_small(cluster, path) { a.button href=(PageAddress::at("log", path)) { "Logs" } }
            @if supervisor.is_pool { (PageAction::Scale(path.clone()).button(visit)) }
        }
        @for action in actions { (action.button(visit)) }
        @if offers_revert(path, cluster) { (PageAction::Revert(root).button(visit)) }
    }
}

/// A revert changes the whole tree. So only its root offers one, and the members that a halted update concerns.
fn offers_revert(path: &Path, cluster: &Cluster) -> bool {
    let has_halted = cluster.rollouts.scopes().iter().any(|(scope, rollout)| {
        rollout.halted.is_some() && !rollout.is_revert && (path.is_within(scope) || scope.is_within(path))
    });
    (path.depth() == 1 || has_halted) && spec_to_restore(cluster, &path.tree(), None).is_ok()
}

/// The services at and below a member, or that of a worker's pool.
fn services(path: &Path, visit: &PageVisit) -> Html {
    let rows = Vec::from_iter(
        report::services::declared(&visit.survey.cluster)
            .filter(|service| service.path.is_within(path) || path.is_within(&service.path))
            .filter(|service| visit.survey.shows(&service.path))
            .map(|service| {
                let address = html! { code { (service.address) } };
                (service.path.to_string(), [member_link(&service.path), address])
            }),
    );
    html! {
        @if !rows.is_empty() {
            (card("Services", html! {}, table([("Service", ""), ("Address on each node", "")], rows, "")))
        }
    }
}

fn figures(row: &TreeRow, visit: &PageVisit) -> Html {
    html! {
        div.figures {
            (figure("State", trees::state(row, visit), ""))
            @if row.kind == Kind::Supervisor {
                (trees::share("Children ready", row.alive as usize, row.configured as usize, visit))
                @if row.asleep() > 0 { (figure("Asleep", number(row.asleep()), "")) }
                (figure("Restarts in the last minute", number(row.restart_rate), ""))
            } @else {
                @if row.node.is_some() { (figure("Node", node_link(row.node.as_ref()), "")) }
                @if row.uptime_ms.is_some() { (figure("Up", trees::uptime(row, visit), "")) }
                @if let Some(job) = job::at(&row.path, visit) {
                    (job::figures(&job))
                } @else {
                    (figure("Restarts", number(row.restarts), ""))
                }
            }
            @if let Some(usage) = trees::live(row, visit).and_then(|live| live.usage) {
                (figure("Memory", usage.memory_text(), "")) (figure("CPU", usage.cpu_text(), ""))
            }
        }
    }
}

fn explanation_card(explanation: &Explanation, visit: &PageVisit) -> Html {
    let Explanation {
        row,
        now,
        next,
        gives_up,
        last,
        node_losses,
        avoided_nodes,
        update,
        ..
    } = explanation;
    let status = trees::live(row, visit).map(LiveRun::status_text).unwrap_or_default();
    let facts = html! {
        dl.facts {
            @for (heading, text) in [("Now", now), ("Next", next), ("Gives up", gives_up)] {
                @if !text.is_empty() { dt { (heading) } dd { (sentence(text)) } }
            }
            @if let Some(update) = update { dt { "Update" } dd { (sentence(update)) } }
            @if !status.is_empty() { dt { "Status" } dd { q { (excerpt(&status)) } } }
            @if let Some(cause) = last.as_ref().and_then(|chain| chain.innermost()).filter(|cause| cause.path != row.path) {
                dt { "Last ending" } dd {
                    (member_link(&cause.path)) ": " (sentence(&cause.message)) (standard_error(&cause.stderr))
                }
            }
            @for failure in avoided_nodes.iter().take(ENDINGS_SHOWN) {
                dt { "Avoids" } dd { (node_link(Some(&failure.node))) ": " (sentence(&failure.why)) }
            }
            @for (node, count) in node_losses {
                dt { "Lost with" } dd { (node_link(Some(node))) ", " (counted(*count, "time", "times")) }
            }
        }
    };
    card("Explanation", html! {}, facts)
}

fn history(path: &Path, visit: &PageVisit) -> Html {
    let rows = report::history_within(&visit.survey.cluster, path).unwrap_or_default();
    let shown = if visit.address.text("history") == "all" {
        rows.len()
    } else {
        ENDINGS_SHOWN
    };
    let more = html! {
        @if rows.len() > shown {
            a href={ (PageAddress::at("tree", path).with("history", "all")) "#history" } {
                "All " (rows.len()) " entries"
            }
        }
    };
    html! {
        @if !rows.is_empty() {
            (card("History", more, html! { ol.timeline { @for row in rows.iter().rev().take(shown) { (ending(row, path)) } } }))
        }
    }
}

fn ending(row: &HistoryRow, shown: &Path) -> Html {
    html! {
        li.bad[row.charged] data-key={ (row.cause.path) " " (row.first) } {
            p {
                @if row.cause.path != *shown { (member_link(&row.cause.path)) ": " }
                strong { (sentence(&row.cause.message)) } @if row.count > 1 {
                    " " span.chip { (number(row.count)) " times" }
                }
            }
            p.muted {
                (ago(row.last)) @if row.count > 1 { ", first at " (when(row.first)) } " · " (variant_name(row.cause.class))
                @if let Some(incarnation) = row.incarnation { " · run " (incarnation) }
                @if let Some(node) = &row.node { " on " (node) }
                " · " (sentence(&row.decision))
                @if row.charged { " · charged to " (sentence(&row.payer)) }
            }
            (standard_error(&row.cause.stderr))
            @for cause in &row.chain {
                p { "Caused by " (member_link(&cause.path)) ": " (sentence(&cause.message)) } (standard_error(&cause.stderr))
            }
        }
    }
}
