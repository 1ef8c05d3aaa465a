//! Fuzzes the answers of DNS that a node has saved in its file `hosts`.

// The module is private, and needs only the standard library.
#[path = "../../../node/host/src/transport/host_names/hosts_file.rs"]
mod hosts_file;

use std::collections::BTreeSet;
use std::net::IpAddr;

use self::hosts_file::{parse, text};
use super::Parser;

pub const PARSERS: &[Parser] = &[Parser {
    name: "answers",
    read: answers,
    seeds: |_, _| SEEDS.map(Vec::from).into(),
}];

const SEEDS: [&str; 3] = [
    "10.0.0.1 n1.example.com\n10.0.0.2 n1.example.com\nfd00::1 n2\n",
    "::ffff:10.0.0.1 n1\r\n10.0.0.300 n2\n10.0.0.3\n\0\0\0\0",
    "10.0.0.1 n1\n10.0.0.1 n1\n10.0.0.2 n2\r",
];

/// The answers stay the same if they are saved again, in any order. No damage hides the next line.
fn answers(bytes: &[u8]) -> bool {
    let Ok(saved) = str::from_utf8(bytes) else { return false };
    let answers = Vec::from_iter(parse(saved));
    let again = text(answers.iter().copied());
    assert_eq!(again, text(answers.iter().copied().rev()));
    assert_eq!(BTreeSet::from_iter(parse(&again)), BTreeSet::from_iter(answers));
    let longer = format!("{saved}\n10.0.0.9 n9\n");
    assert_eq!(parse(&longer).last(), Some((IpAddr::from([10, 0, 0, 9]), "n9")));
    !again.is_empty()
}
