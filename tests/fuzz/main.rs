//! Runs the fuzz target that `$PANDO_FUZZ_TARGET` names under libFuzzer.
//! It first writes the seeds of that target into the folder `$PANDO_FUZZ_CORPUS`.
#![no_main]

#[path = "../wire/counting.rs"]
mod counting;
mod targets;

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{env, fs};

use pando_node_consensus::{raft, storage};
use pando_node_host::peer;
use pando_node_runner as runner;

use crate::counting::peak_while;
use crate::targets::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("PANDO_FUZZ_TARGET").unwrap_or_default();
    let names: Vec<&str> = TARGETS.iter().map(|target| target.name).collect();
    let found = TARGETS.iter().find(|target| target.name == name);
    found.unwrap_or_else(|| panic!("there is no target {name:?}: expected one of {}", names.join(", ")))
});

libfuzzer_sys::fuzz_target!(init: write_seeds(), |input: &[u8]| {
    TARGET.run(input);
});

fn write_seeds() {
    let corpus = PathBuf::from(env::var_os("PANDO_FUZZ_CORPUS").expect("PANDO_FUZZ_CORPUS names a folder"));
    let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for (parser, seeds) in TARGET.seeds(&project) {
        for (number, seed) in seeds.iter().enumerate() {
            fs::write(corpus.join(format!("seed-{parser}-{number}")), seed).expect("the corpus can be written");
        }
    }
}
