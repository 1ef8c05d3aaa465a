//! Fuzzes the archive of a packed folder, which `pando diff` gets from the cluster.

// The command line has no library.
#[path = "../../../cli/src/commands/diff/listing.rs"]
mod listing;

use std::collections::BTreeMap;
use std::path::Path;

use self::listing::{describe, files_in};
use super::Parser;
use super::packing::{Entry, repaired_tar, tar};

pub const PARSERS: &[Parser] = &[Parser {
    name: "archive",
    read: archive,
    seeds: archives,
}];

fn archives(_: &Path, _: &str) -> Vec<Vec<u8>> {
    let file = |name: &str| Entry::new(b'0', name, "code");
    // This header stands for a file with 1 GiB of zeros: the offset and the length of its only block, and its size.
    let mut sparse = tar(&[Entry::new(b'S', "zeros", "")]);
    for (at, number) in [(386, 1 << 30), (398, 0), (483, 1 << 30)] {
        sparse[at..at + 11].copy_from_slice(format!("{number:011o}").as_bytes());
    }
    vec![
        tar(&[
            Entry::new(b'5', "bin", ""),
            file("bin/app"),
            Entry::new(b'2', "app", "bin/app"),
        ]),
        tar(&[file("two\nlines\x1b[2J"), file(&"long/".repeat(30))]),
        tar(&Vec::from_iter((0..12).map(|number| file(&number.to_string())))),
        sparse,
    ]
}

/// An archive does not differ from itself. Each of the first ten names gets one line that is safe to print, and one
/// more line counts the others.
fn archive(bytes: &[u8]) -> bool {
    let Ok(files) = files_in(&repaired_tar(bytes)) else {
        return false;
    };
    assert_eq!(describe(&files, &files), "");
    let none = BTreeMap::new();
    for (text, what) in [
        (describe(&none, &files), ": added"),
        (describe(&files, &none), ": removed"),
    ] {
        assert_eq!(text.lines().count(), files.len().min(11), "{text:?}");
        assert!(text.lines().take(10).all(|line| line.ends_with(what)), "{text:?}");
        assert!(
            !text.contains(|c: char| c.is_control() && !"\t\n".contains(c)),
            "{text:?}"
        );
    }
    true
}
