//! Fuzzes spec files in TOML and JSON, from their bytes to a checked tree.

use std::path::Path;

use pando_protocol::codec::{FRAME_LIMIT, encode};
use pando_protocol::spec::TreeSpec;
use pando_spec_file::{ReadOptions, SpecFileError, read_text};

use super::Parser;
use super::codec::round_trip;
use super::samples::{blocks, texts};

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "toml",
        read: |bytes| spec("spec.toml", bytes),
        seeds: |project, format| [specs(project, format), vec![RARE_KEYS.into()]].concat(),
    },
    Parser {
        name: "json",
        read: |bytes| spec("spec.json", bytes),
        seeds: specs,
    },
    Parser {
        name: "guessed",
        read: |bytes| spec("spec", bytes),
        seeds: |project, _| specs(project, "json"),
    },
];

/// The keys that no whole spec of the manual has.
const RARE_KEYS: &str = r#"name = "t"
edition = "4"

[[children]]
id = "a"
command = ["app"]
confine = "if_possible"
scratch = ["./tmp/", ".next/cache"]
mailbox = { hold_failed_keys = true }

[[children]]
id = "b"
command = ["app"]
scratch = "."
port = 18200
share_ports = true
"#;

/// A node accepts each spec that the reader accepts. A refusal names places that the file has.
fn spec(file_name: &str, bytes: &[u8]) -> bool {
    match read_text(file_name, bytes, &ReadOptions::default()).map(|sources| sources.spec) {
        Ok(tree) => {
            assert_eq!(tree.check(), Ok(()));
            pando_spec_file::warnings(&tree);
            assert_eq!(
                round_trip::<TreeSpec>(&encode::<FRAME_LIMIT>(&tree).unwrap()),
                Some(tree)
            );
            true
        }
        Err(error) => {
            let (text, lines) = (error.to_string(), bytes.split(|byte| *byte == b'\n').count());
            assert!(!matches!(error, SpecFileError::Mistakes { .. }) || !error.mistakes().is_empty());
            for mistake in error.mistakes() {
                assert!((1..=lines).contains(&mistake.line) && mistake.column >= 1, "{text}");
            }
            assert!(
                !text.contains(|c: char| c.is_control() && !"\n\t".contains(c)),
                "unsafe for a terminal: {text:?}"
            );
            false
        }
    }
}

fn specs(project: &Path, format: &str) -> Vec<Vec<u8>> {
    let folders = ["examples", "examples/poison", "examples/stack", "tests/fixtures"];
    let files = folders.iter().flat_map(|folder| texts(&project.join(folder), format));
    files
        .chain(blocks(project, format))
        .filter(|text| text.contains("children"))
        .map(String::into_bytes)
        .collect()
}
