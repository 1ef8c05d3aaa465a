//! Fuzzes the marker in the folder of a child with `place.stay`. The child can write anything into that file.

use std::fs;

use super::Parser;
use super::runner::children::marker::mismatch;

pub const PARSERS: &[Parser] = &[Parser {
    name: "marker",
    read: marker,
    seeds: |_, _| SEEDS.map(Vec::from).into(),
}];

const NUMBER: u64 = 7_000_017;
const SEEDS: [&str; 3] = ["7000017\n", " 7000017\r\n", "7000018\n"];

/// A marker matches only a number that it contains, and no second one. A mismatch is one line that is safe to print.
fn marker(bytes: &[u8]) -> bool {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join(".pando-home"), bytes).unwrap();
    if let Some(why) = mismatch(folder.path(), NUMBER) {
        assert!(!why.contains(char::is_control), "{why:?}");
        return false;
    }
    assert!(String::from_utf8_lossy(bytes).contains(&NUMBER.to_string()));
    for other in [0, NUMBER / 10, NUMBER + 1] {
        assert!(
            mismatch(folder.path(), other).is_some(),
            "the marker also matches {other}"
        );
    }
    true
}
