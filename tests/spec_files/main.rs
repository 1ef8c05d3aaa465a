//! Tests the parser of spec files: the specs that it reads, and the errors that it reports.

mod checks_and_limits;
mod containers;
mod defaults;
mod deploying;
mod files;
mod inherited;
mod jobs;
mod limits;
mod loose_input;
mod mistakes;
mod notices;
mod policies;
mod reading;
mod saved_images;
mod schedules;
mod secrets;
mod syntax;
mod whole_file;

use std::path::{Path, PathBuf};

use pando_protocol::spec::TreeSpec;
use pando_spec_file::{Mistake, ReadOptions, SpecFileError, SpecSources, read_file, read_text};

/// Lines 1 to 4: a tree of one process, to which the text adds.
const CHILD: &str = "name = \"shop\"\n[[children]]\nid = \"web\"\ncommand = [\"web\"]\n";

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(name)
}

fn toml(text: &str) -> Result<TreeSpec, SpecFileError> {
    parse("shop.toml", text)
}

fn parse(file_name: &str, text: &str) -> Result<TreeSpec, SpecFileError> {
    read_text(file_name, text.as_bytes(), &ReadOptions::default()).map(|sources| sources.spec)
}

fn read_spec(file: &Path) -> Result<TreeSpec, SpecFileError> {
    read_file(file, &ReadOptions::default()).map(|sources| sources.spec)
}

/// Reads a valid spec whose relative paths begin in `folder`.
fn read_in(folder: &Path, text: &str) -> SpecSources {
    let options = ReadOptions {
        folder: Some(folder.into()),
        ..ReadOptions::default()
    };
    read_text("t.toml", text.as_bytes(), &options).unwrap_or_else(|error| panic!("{error}"))
}

/// Every mistake as `line:column word: what`.
fn places(error: &SpecFileError) -> Vec<String> {
    error
        .mistakes()
        .iter()
        .map(|m| format!("{}:{} {}: {}", m.line, m.column, m.word, m.what))
        .collect()
}

fn only_mistake(text: &str) -> Mistake {
    let error = toml(text).expect_err(text);
    assert_eq!(error.mistakes().len(), 1, "{text}\n{error}");
    error.mistakes()[0].clone()
}

/// Lets a test ask a spec for its warnings at the end of a chain of calls.
trait Warnings {
    fn warnings(&self) -> Vec<pando_protocol::spec::SpecMistake>;
}

impl Warnings for TreeSpec {
    fn warnings(&self) -> Vec<pando_protocol::spec::SpecMistake> {
        pando_spec_file::warnings(self)
    }
}
