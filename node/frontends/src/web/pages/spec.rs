//! Renders the spec of a tree, its earlier specs, and what a revert would change.

use maud::{Html, html};
use pando_protocol::ids::Path;
use pando_protocol::message::Difference;
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::TreeSpec;
use pando_protocol::view::SpecRow;
use pando_spec_file::{ChangedValue, changed_values, to_toml};
use pando_supervision::report;
use pando_supervision::tree::specs;

use super::{PageContent, PageVisit};
use crate::web::action::PageAction;
use crate::web::address::PageAddress;
use crate::web::widgets::{
    PAGE_ROWS, PageTone, badge, card, counted, excerpt, member_link, output, sentence, shortened, table, variant_name,
    when,
};

/// A longer spec is cut.
const SPEC_BYTES: usize = 256 << 10;

/// Shows the spec with the parameter `spec`, or else the one that runs.
pub fn page(visit: &PageVisit) -> Result<PageContent, Rejection> {
    let cluster = &visit.survey.cluster;
    let tree = visit.address.path()?.tree();
    let root = Path::root(&tree);
    let kept = report::kept_specs(cluster, &tree)?;
    let number_of = |is_meant: fn(&SpecRow) -> bool| kept.iter().find(|row| is_meant(row)).map(|row| row.number);
    let current = number_of(|row| row.current);
    let earlier = visit
        .address
        .optional::<u64>("spec")?
        .filter(|number| Some(*number) != current);
    let text = to_toml(&hidden(report::kept_spec(cluster, &tree, earlier)?));
    let command = format!("pando spec {tree}");
    let remark = html! { span.muted { (sentence(&format!("Values of env are hidden. `{command}` shows an admin everything."))) } };
    let title = earlier.map_or("The spec that runs".into(), |number| format!("Spec {number}"));
    let body = html! {
        h1 { "Spec of " (member_link(&root)) }
        @if let Some(number) = earlier.or(number_of(|row| row.previous)) { (revert(&root, number, visit)?) }
        div.source { (card(&title, remark, output(&shortened(&text, SPEC_BYTES)))) }
        (list(&root, &kept))
    };
    Ok(PageContent::new("Trees", format!("Spec of {root}"), body))
}

/// Others may see the screen, so even an admin gets no secrets here.
fn hidden(mut spec: TreeSpec) -> TreeSpec {
    spec.hide_secrets();
    spec
}

fn revert(root: &Path, number: u64, visit: &PageVisit) -> Result<Html, Rejection> {
    let cluster = &visit.survey.cluster;
    let title = format!("What a revert to spec {number} would change");
    let target = report::kept_spec(cluster, &root.tree(), Some(number))?;
    let differences = match specs::differences(cluster, &target) {
        Ok(differences) => differences,
        Err(refusal) => {
            return Ok(card(
                &title,
                html! {},
                html! { p.empty { (sentence(&refusal.to_string())) } },
            ));
        }
    };
    let mut values = changed_values(
        &hidden(report::kept_spec(cluster, &root.tree(), None)?),
        &hidden(target),
    );
    let rows = differences
        .iter()
        .take(PAGE_ROWS)
        .map(|Difference { path, what, keys, .. }| {
            // The values of a pool stand with the first of its workers.
            let of_pool = if path.index().is_some() { path.parent() } else { None };
            let changed = values
                .remove(path)
                .or_else(|| values.remove(&of_pool?))
                .unwrap_or_default();
            let change = html! { (keys.join(", ")) @for value in &changed { (changed_value(value)) } };
            (
                path.to_string(),
                [html! { (path) }, html! { (variant_name(what)) }, change],
            )
        });
    let body = html! {
        (table([("Member", "name"), ("Is", ""), ("Keys", "text")], rows, "No member would change."))
        @if let more @ 1.. = differences.len().saturating_sub(PAGE_ROWS) {
            p.empty { (counted(more, "more member changes", "more members change")) "." }
        }
    };
    Ok(card(&title, PageAction::Revert(root.clone()).button(visit), body))
}

fn changed_value(ChangedValue { key, old, new, .. }: &ChangedValue) -> Html {
    let [old, new] = [old, new].map(|value| excerpt(value.as_deref().unwrap_or("(not set)")));
    html! { p.change { samp { (excerpt(key)) ": " del { (old) } " → " ins { (new) } } } }
}

fn list(root: &Path, kept: &[SpecRow]) -> Html {
    let rows = kept.iter().rev().map(|row| {
        let link = html! { a href=(PageAddress::at("spec", root).with("spec", row.number)) { "Spec " (row.number) } };
        let state = html! {
            @if row.current { (badge(PageTone::Good, "runs")) " " }
            @if row.previous { (badge(PageTone::Quiet, "previous")) " " }
            @if row.complete { (badge(PageTone::Good, "good")) } @else { (badge(PageTone::Warning, "not known to work")) }
        };
        (
            row.number.to_string(),
            [link, html! { @if let Some(at) = row.applied { (when(at)) } }, state],
        )
    });
    card(
        "Kept specs",
        html! {},
        table([("Number", "name"), ("Applied", "muted"), ("State", "")], rows, ""),
    )
}
