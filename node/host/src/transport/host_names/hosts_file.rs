//! Reads and writes the saved answers of DNS. Each line has an address and a name.

use std::collections::BTreeSet;
use std::net::IpAddr;

/// A damaged line is left out.
pub fn parse(text: &str) -> impl Iterator<Item = (IpAddr, &str)> {
    text.lines().filter_map(|line| {
        let (address, name) = line.split_once(' ')?;
        let is_name = !name.is_empty() && !name.contains(char::is_control);
        is_name.then_some((address.parse().ok()?, name))
    })
}

/// The lines are sorted, because a resolver may change the order of the addresses with each answer.
pub fn text<'n>(answers: impl Iterator<Item = (IpAddr, &'n str)>) -> String {
    let lines = answers.map(|(address, name)| format!("{address} {name}\n"));
    BTreeSet::from_iter(lines).into_iter().collect()
}
