//! Sorts a list by the column that the parameter `sort` names.
//! The server sorts all rows, and only then cuts out a page.

use std::cmp::Reverse;

use maud::{Html, html};

use super::address::PageAddress;

/// What a row has in the column. Numbers sort before texts, and a missing number counts as the smallest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum SortKey {
    Number(Option<u64>),
    Text(String),
}

impl SortKey {
    pub fn number(value: impl Into<u64>) -> Self {
        Self::Number(Some(value.into()))
    }

    pub fn text(value: impl ToString) -> Self {
        Self::Text(value.to_string())
    }
}

/// Sorts the rows if the address asks for it. `key` gets the heading in lower case.
pub fn sort<T>(address: &PageAddress, rows: &mut [T], key: impl Fn(&T, &str) -> SortKey) {
    match order(address) {
        ("", _) => {}
        (column, false) => rows.sort_by_cached_key(|row| key(row, column)),
        (column, true) => rows.sort_by_cached_key(|row| Reverse(key(row, column))),
    }
}

/// The column, and whether its largest value comes first.
fn order(address: &PageAddress) -> (&str, bool) {
    let sort = address.text("sort");
    sort.strip_prefix('-').map_or((sort, false), |column| (column, true))
}

/// The heading of a column. With an address, clicks sort by it, reverse the order, and return to the usual order.
pub fn heading(address: Option<&PageAddress>, title: &str, class: Option<&str>) -> Html {
    let Some(address) = address else {
        return html! { th scope="col" class=[class] { (title) } };
    };
    let name = title.to_lowercase();
    let begins_with_largest = class.is_some_and(|class| class.contains("number"));
    let is_descending = Some(order(address))
        .filter(|(column, _)| *column == name)
        .map(|(_, is_descending)| is_descending);
    let next = match is_descending.map_or(Some(begins_with_largest), |now| {
        (now == begins_with_largest).then_some(!now)
    }) {
        Some(true) => format!("-{name}"),
        Some(false) => name,
        None => String::new(),
    };
    html! {
        th scope="col" class=[class] aria-sort=[is_descending.map(|is| if is { "descending" } else { "ascending" })] {
            a href=(address.clone().with("done", "").with("page", "").with("sort", next)) { (title) }
        }
    }
}
