//! Fuzzes the lists of installed paths in the folder of a child. The child can write anything into those files.

use std::path::Component;

use super::Parser;
use super::runner::files::{installed_paths, ledger_paths};

pub const PARSERS: &[Parser] = &[Parser {
    name: "list",
    read: list,
    seeds: |_, _| SEEDS.map(Vec::from).into(),
}];

const SEEDS: [&str; 4] = [
    "\0small,12,-,644,true db\0package,-,-,-,false ../outside\0",
    "----\0bin\0bin/app\0",
    "\0/outside\0./a//b/\0",
    "\0../outside\0a/../..\0",
];

/// An update deletes these paths, so none may lead out of the folder.
fn list(bytes: &[u8]) -> bool {
    let mut paths = installed_paths(bytes);
    paths.extend(ledger_paths(bytes));
    for path in &paths {
        assert!(
            path.components().all(|part| matches!(part, Component::Normal(_))),
            "{path:?}"
        );
    }
    !paths.is_empty()
}
