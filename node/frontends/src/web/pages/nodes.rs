//! Renders the list of nodes, and the page of one.

use maud::{Html, html};
use pando_protocol::message::Found;
use pando_protocol::rejection::Rejection;
use pando_protocol::view::{ClusterRow, NodeRow};

use super::{PageContent, PageVisit, events, trees, trends};
use crate::web::action::PageAction;
use crate::web::sorting::{self, SortKey};
use crate::web::survey::StateSurvey;
use crate::web::widgets::{
    PageTone, badge, bar, card, counted, figure, filter, member_link, node_link, number, paged, sentence,
    sortable_table, unknown_badge, variant_name,
};

pub fn list_page(visit: &PageVisit) -> PageContent {
    let text = visit.address.text("text").to_lowercase();
    let has_text = |row: &&NodeRow| {
        let texts = row.labels.iter().map(ToString::to_string).chain([
            row.name.to_string(),
            row.address.clone(),
            variant_name(row.state),
        ]);
        texts.into_iter().any(|own| own.to_lowercase().contains(&text))
    };
    let mut nodes: Vec<_> = visit.survey.nodes().iter().filter(has_text).collect();
    sorting::sort(&visit.address, &mut nodes, |row, column| match column {
        "state" => SortKey::number(PageTone::of_node(row.state) as u8),
        "role" => SortKey::text(role(row, visit)),
        "children" => SortKey::number(row.children),
        "slots" => SortKey::number(u64::from(row.used) * 1000 / u64::from(row.slots.max(1))),
        "address" => SortKey::text(&row.address),
        _ => SortKey::text(&row.name),
    });
    let (range, pager) = paged(&visit.address, nodes.len());
    let columns = [
        ("Node", "name sorts"),
        ("State", "sorts"),
        ("Role", "sorts"),
        ("Children", "number wide sorts"),
        ("Slots", "wide sorts"),
        ("Labels", "wide"),
        ("Address", "wide muted sorts"),
        ("Action", "number"),
    ];
    let rows = nodes[range].iter().map(|row| {
        let tone = if row.used < row.slots {
            PageTone::Good
        } else {
            PageTone::Warning
        };
        let slots = html! {
            span.share { (bar(tone, row.used.into(), row.slots.into())) (number(row.used)) " of " (number(row.slots)) }
        };
        let role = html! { (role(row, visit)) " " small { (lag(row, visit)) } };
        let children = html! { (number(row.children)) };
        let address = html! { (row.address) };
        (
            row.name.to_string(),
            [
                node_link(Some(&row.name)),
                state(row, &visit.survey),
                role,
                children,
                slots,
                labels(row),
                address,
                button(row, visit),
            ],
        )
    });
    let if_empty = if text.is_empty() {
        "No node has joined yet."
    } else {
        "Nothing matches this filter."
    };
    let list = html! { (sortable_table(Some(&visit.address), columns, rows, if_empty)) (pager) };
    let body = html! { h1 { "Nodes" } (card("Machines", filter(&visit.address, "Filter by name, label or state", html! {}), list)) };
    PageContent::new("Nodes", "Nodes", body)
}

pub fn page(visit: &PageVisit) -> Result<PageContent, Rejection> {
    let row = visit.survey.node(&visit.address.required("node")?)?;
    let children = visit
        .survey
        .rows()
        .iter()
        .filter(|child| child.node.as_ref() == Some(&row.name));
    let build = cluster_row(visit).and_then(|cluster| {
        cluster
            .builds
            .iter()
            .find(|build| build.node == row.name)?
            .build
            .as_ref()
    });
    let avoided = pando_supervision::report::avoided_nodes(&visit.survey.cluster);
    let avoided = avoided.into_iter().find(|avoided| avoided.node == row.name);
    let details = html! {
        (crate::web::problems::banners(row.name.as_str(), visit))
        dl.facts {
            dt { "Address" } dd { (row.address) }
            @if let Some(pid) = row.pid { dt { "Process id" } dd { (pid) } }
            @if let Some(build) = build { dt { "Build" } dd { (build.name) } }
            @if !row.labels.is_empty() { dt { "Labels" } dd { (labels(row)) } }
            @if let Some(problem) = row.enforces.as_ref().and_then(|limits| limits.cgroup_problem.as_ref()) {
                dt { "Limits" } dd { (sentence(problem)) }
            }
            @if let Some(limits) = &row.enforces {
                @for gap in limits.confinement.iter().flat_map(|node| node.gaps(limits.has_old_guard, limits.abilities.user)) {
                    dt { "Confinement" } dd { (sentence(gap)) }
                }
            }
            @for service in &row.unserved {
                dt { "Cannot serve" } dd { (member_link(&service.path)) " at " (service.address) ": " (sentence(&service.why)) }
            }
            @if let Some(avoided) = avoided {
                dt { "Gets children last" } dd { (sentence(&avoided.why)) }
            }
            @for failure in &row.start_failures {
                dt { "Cannot start" } dd { (member_link(&failure.path)) ": " (sentence(&failure.why)) }
            }
        }
    };
    let body = html! {
        div.head { h1 { "Node " (row.name) } (state(row, &visit.survey)) div.buttons { (button(row, visit)) } }
        div.figures {
            (figure("Role", role(row, visit), &lag(row, visit)))
            (figure("Children", number(row.children), ""))
            (figure("Slots used", number(row.used), &format!("of {}", number(row.slots))))
            (figure("Times lost", number(row.losses), ""))
        }
        (trends::of_node(&row.name, &visit.survey))
        (card("Details", html! {}, details))
        (trees::members(children.collect(), None, "Nothing runs on this node.", visit))
        (events::recent(None, Some(&row.name), visit))
    };
    Ok(PageContent::new("Nodes", format!("Node {}", row.name), body))
}

pub fn state(row: &NodeRow, survey: &StateSurvey) -> Html {
    if survey.leader.is_none() {
        return unknown_badge();
    }
    badge(PageTone::of_node(row.state), &variant_name(row.state))
}

fn labels(row: &NodeRow) -> Html {
    html! { @for label in &row.labels { span.chip { (label) } " " } }
}

fn button(row: &NodeRow, visit: &PageVisit) -> Html {
    let is_drained = visit
        .survey
        .cluster
        .nodes
        .get(&row.name)
        .is_some_and(|node| node.drained);
    let action = if is_drained {
        PageAction::Undrain
    } else {
        PageAction::Drain
    };
    action(row.name.clone()).button(visit)
}

fn role(row: &NodeRow, visit: &PageVisit) -> &'static str {
    match visit.survey.cluster.head.leadership.members.get(&row.name) {
        _ if visit.survey.leader.as_ref() == Some(&row.name) => "leader",
        Some(true) => "voter",
        Some(false) => "learner",
        None => "agent",
    }
}

fn lag(row: &NodeRow, visit: &PageVisit) -> String {
    let lag = cluster_row(visit).and_then(|cluster| cluster.voters.iter().find(|voter| voter.name == row.name)?.lag);
    lag.filter(|lag| *lag > 0)
        .map(|lag| counted(lag, "entry behind", "entries behind"))
        .unwrap_or_default()
}

fn cluster_row(visit: &PageVisit) -> Option<&ClusterRow> {
    if let Found::Cluster(row) = visit.remote.as_deref()? {
        Some(row)
    } else {
        None
    }
}
