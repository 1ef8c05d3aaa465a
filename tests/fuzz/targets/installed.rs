//! Fuzzes the lists of installed paths in the folder of a child. The child can write anything into those files.

use std::path::{Component, Path};

use super::Parser;
use super::runner::files::{fingerprinted_lengths, installed_paths, ledger_paths};

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "list",
        read: list,
        seeds: |_, _| SEEDS.map(Vec::from).into(),
    },
    Parser {
        name: "fingerprints",
        read: fingerprints,
        seeds: |_, _| vec![b"7 bin\x008:12:5.0 bin/app\x009,6.1,ab:3:5.0 a b\x001:2:3.4 ../outside\x00".to_vec()],
    },
];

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
        assert_below(path);
    }
    !paths.is_empty()
}

/// A damaged item spoils no later one.
fn fingerprints(bytes: &[u8]) -> bool {
    let longer = [bytes, b"\x007,6.1,ab:12:5.0 last\x00"].concat();
    assert_eq!(fingerprinted_lengths(&longer).get(Path::new("last")), Some(&Some(12)));
    let lengths = fingerprinted_lengths(bytes);
    for path in lengths.keys() {
        assert_below(path);
    }
    !lengths.is_empty()
}

fn assert_below(path: &Path) {
    assert!(
        path.components().all(|part| matches!(part, Component::Normal(_))),
        "{path:?}"
    );
}
