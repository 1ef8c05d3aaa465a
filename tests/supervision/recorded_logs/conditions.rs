//! Finds the conditions on versions in the source of the rules: the calls of `follows`, `knows` and `is_in`.

use std::fmt;
use std::fs;
use std::path::Path;

use pando_supervision::instrumentation::Condition;

const SOURCE: &str = "node/supervision/src";
/// This file defines the changes and the three methods.
const TABLE: &str = "versions.rs";

/// One condition, as it stands in the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The path below the source folder of the rules.
    pub file: String,
    /// The name of the `RuleChange`.
    pub change: String,
    /// The first version that has the change.
    pub version: u32,
    line: u32,
    column: u32,
}

impl Call {
    pub fn is(&self, condition: Condition) -> bool {
        (condition.line(), condition.column()) == (self.line, self.column)
            && Path::new(condition.file()).ends_with(Path::new(SOURCE).join(&self.file))
    }
}

impl fmt::Display for Call {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} at {SOURCE}/{}:{}", self.change, self.file, self.line)
    }
}

/// All conditions, in the order of their files and lines.
pub fn all() -> Vec<Call> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(SOURCE);
    let table = fs::read_to_string(source.join(TABLE)).unwrap();
    let mut calls = Vec::new();
    for file in files_below(&source, "").into_iter().filter(|file| file != TABLE) {
        let text = fs::read_to_string(source.join(&file)).unwrap();
        for (line, code) in (1..).zip(text.lines()) {
            for (dot, change) in calls_in(code) {
                let version = version_of(change, &table).unwrap_or_else(|| {
                    panic!("{file}:{line}: write the name of a RuleChange on the line of this call")
                });
                calls.push(Call {
                    file: file.clone(),
                    change: change.into(),
                    version,
                    line,
                    // The compiler points behind the dot, and counts from 1.
                    column: u32::try_from(code[..dot].chars().count()).unwrap() + 2,
                });
            }
        }
    }
    calls
}

fn files_below(source: &Path, folder: &str) -> Vec<String> {
    let mut files = Vec::new();
    for entry in fs::read_dir(source.join(folder)).unwrap().map(Result::unwrap) {
        let name = format!("{folder}{}", entry.file_name().display());
        if entry.path().is_dir() {
            files.extend(files_below(source, &format!("{name}/")));
        } else {
            files.push(name);
        }
    }
    files.sort();
    files
}

/// The position of the dot and the name of the change, for each call in one line.
fn calls_in(code: &str) -> Vec<(usize, &str)> {
    let ends_name = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let mut calls = Vec::new();
    for (dot, _) in code.match_indices('.') {
        let (before, after) = (&code[..dot], &code[dot + 1..]);
        match after.split_once('(') {
            Some(("follows" | "knows", argument)) => calls.push((dot, argument.split(ends_name).next().unwrap())),
            Some(("is_in", _)) => calls.push((dot, before.rsplit(ends_name).next().unwrap())),
            _ => {}
        }
    }
    calls
}

fn version_of(change: &str, table: &str) -> Option<u32> {
    let (_, definition) = table.split_once(&format!("const {change}: RuleChange = RuleChange(RULES_"))?;
    definition.split_once(')')?.0.parse().ok()
}
