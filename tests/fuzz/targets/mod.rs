//! Lists the fuzz targets. Bad input must give an error, and never a panic, a hang or a huge allocation.
//!
//! `.ci/fuzz` runs them under libFuzzer. The test program `wire` includes this module too, and runs them on their seeds.

mod accept;
mod accounts;
mod archive;
mod child;
mod codec;
mod diff;
mod dns;
mod errors;
mod handover;
mod hosts;
mod image;
mod installed;
mod listing;
mod manifest;
mod marker;
mod notify;
mod packing;
mod procfile;
mod procfs;
mod salvage;
mod samples;
mod scratch;
mod setup;
mod spec;
mod states;
mod storage;
mod texts;
mod variables;
mod worker;

use std::path::Path;

use pando_protocol::codec::{FRAME_LIMIT, MEMORY_FACTOR};

use super::{peak_while, peer, raft, runner, storage as files};

pub const TARGETS: [Target; 26] = [
    Target {
        name: "codec",
        parsers: codec::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "spec",
        parsers: spec::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "worker",
        parsers: worker::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "child",
        parsers: child::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "storage",
        parsers: storage::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "salvage",
        parsers: salvage::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "handover",
        parsers: handover::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "dns",
        parsers: dns::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "notify",
        parsers: notify::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "archive",
        parsers: archive::PARSERS,
        most_bytes: MOST_FOR_UNPACKING,
    },
    Target {
        name: "image",
        parsers: image::PARSERS,
        most_bytes: MOST_FOR_UNPACKING,
    },
    Target {
        name: "variables",
        parsers: variables::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "states",
        parsers: states::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "accept",
        parsers: accept::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "marker",
        parsers: marker::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "accounts",
        parsers: accounts::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "errors",
        parsers: errors::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "installed",
        parsers: installed::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "setup",
        parsers: setup::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "procfs",
        parsers: procfs::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "procfile",
        parsers: procfile::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "manifest",
        parsers: manifest::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "diff",
        parsers: diff::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "hosts",
        parsers: hosts::PARSERS,
        most_bytes: MOST_BYTES,
    },
    Target {
        name: "listing",
        parsers: listing::PARSERS,
        most_bytes: MOST_FOR_UNPACKING,
    },
    Target {
        name: "texts",
        parsers: texts::PARSERS,
        most_bytes: MOST_BYTES,
    },
];

/// The most memory that one input may take. The codec allows as much for a full frame, and inputs are far smaller.
const MOST_BYTES: usize = FRAME_LIMIT * MEMORY_FACTOR;
/// A stream of xz or zstd may ask for a window of 128 MiB, and the buffer of that window grows by doubling.
const MOST_FOR_UNPACKING: usize = 512 << 20;

/// The parsers of one subject. The first byte of an input chooses one, which gets the other bytes.
pub struct Target {
    pub name: &'static str,
    parsers: &'static [Parser],
    most_bytes: usize,
}

struct Parser {
    name: &'static str,
    /// Returns whether the parser has accepted the bytes, and panics if a property does not hold.
    read: fn(&[u8]) -> bool,
    /// Gets the folder of the project and the name of the parser.
    seeds: fn(&Path, &str) -> Vec<Vec<u8>>,
}

impl Target {
    /// Returns whether the input was accepted.
    pub fn run(&self, input: &[u8]) -> bool {
        let Some((choice, bytes)) = input.split_first() else {
            return false;
        };
        let parser = &self.parsers[usize::from(*choice) % self.parsers.len()];
        let (is_accepted, peak) = peak_while(|| (parser.read)(bytes));
        assert!(
            peak <= self.most_bytes,
            "{} took {peak} bytes of memory for {} bytes",
            parser.name,
            bytes.len()
        );
        is_accepted
    }

    /// The name of each parser, with inputs for [`Self::run`].
    pub fn seeds(&self, project: &Path) -> impl Iterator<Item = (&'static str, Vec<Vec<u8>>)> {
        (0u8..).zip(self.parsers).map(move |(choice, parser)| {
            let seeds = (parser.seeds)(project, parser.name);
            (
                parser.name,
                seeds.iter().map(|seed| [&[choice], &seed[..]].concat()).collect(),
            )
        })
    }
}
