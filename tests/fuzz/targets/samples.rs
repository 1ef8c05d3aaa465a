//! Reads seeds from the fixtures, the examples and the manual.

use std::fs;
use std::path::{Path, PathBuf};

/// The golden bytes with this name.
pub fn golden(project: &Path, name: &str) -> Vec<Vec<u8>> {
    let files = ["tests", "node/tests"].map(|tests| project.join(format!("{tests}/fixtures/golden/v1/{name}.hex")));
    let file = files
        .iter()
        .find(|file| file.exists())
        .unwrap_or_else(|| panic!("{name} has no golden bytes"));
    let bytes = |line: &str| {
        let digits = line.split(' ').next().unwrap();
        (0..digits.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap())
            .collect()
    };
    fs::read_to_string(file).unwrap().lines().map(bytes).collect()
}

/// The files in a folder that have this extension, in the order of their names.
pub fn paths(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.retain(|file| file.extension().is_some_and(|found| found == extension));
    files.sort();
    files
}

/// The content of the files that [`paths`] finds.
pub fn texts(folder: &Path, extension: &str) -> Vec<String> {
    paths(folder, extension)
        .iter()
        .map(|file| fs::read_to_string(file).unwrap())
        .collect()
}

/// The code blocks of the manual that are in this language.
pub fn blocks(project: &Path, language: &str) -> Vec<String> {
    let (pages, opening) = (texts(&project.join("docs"), "md"), format!("```{language}\n"));
    let blocks = pages.iter().flat_map(|page| page.split(&opening).skip(1));
    blocks
        .map(|rest| rest.split("```").next().unwrap().to_owned())
        .collect()
}
