//! The value of the key `files`.

use std::path::Path;

use super::super::document::{Element, ElementValue};
use super::super::keys::{self, FileKeys};
use super::super::mistake::RawMistake;
use super::super::sources::names_in;
use super::super::spelling::nearest;
use super::super::values::SpecReader;
use crate::files::{Checksum, ChildFile};
use crate::input::misleading_path;

const ENTRY: &str = "a path such as \"app.py\", or a table such as { from = \"build/app\", to = \"bin/app\" }";
/// The mode of a file that is not read from the client's disk.
const DEFAULT_MODE: u32 = 0o644;

impl SpecReader<'_> {
    pub fn files(&mut self, element: &Element) -> Option<Box<[ChildFile]>> {
        let items = self.array(element, "an array of paths such as [\"app.py\", \"templates\"]")?;
        let mut files: Vec<ChildFile> = items.iter().filter_map(|item| self.file_entry(item)).flatten().collect();
        // Another order must not restart the child.
        files.sort_by(|a, b| a.to.cmp(&b.to));
        Some(files.into())
    }

    pub fn checksum(&mut self, element: &Element) -> Option<Checksum> {
        let text = self.text(element, "a text of 64 hexadecimal digits")?;
        text.parse().map_err(|why: &str| self.refuse(&element.span, why)).ok()
    }

    /// Accepts `"755"`, `"0755"`, `755` and `0o755`, which all mean the same.
    pub fn file_mode(&mut self, element: &Element) -> Option<u32> {
        let written = self.text.get(element.span.clone()).unwrap_or_default();
        let mode = u32::from_str_radix(written.trim_matches(['"', '\'']).trim_start_matches("0o"), 8).ok();
        if mode.is_none() {
            self.wrong(element, "an octal mode such as \"755\"");
        }
        mode
    }

    fn file_entry(&mut self, element: &Element) -> Option<Vec<ChildFile>> {
        let earlier = self.findings.len();
        let entry = match &element.value {
            ElementValue::Text(from) => FileKeys { from: Some(from.clone()), ..FileKeys::default() },
            _ => self.subtable(element, "files", keys::FILES, ENTRY)?.0,
        };
        if self.findings.len() > earlier {
            return None;
        }
        let checked = |files: Vec<ChildFile>| files.iter().find_map(ChildFile::mistake).map_or(Ok(files), Err);
        match self.resolve_file(&entry).and_then(checked) {
            Ok(files) => Some(files),
            Err(what) => {
                let path = self.sources.folder.as_ref().zip(entry.from).map(|(folder, from)| folder.join(from));
                let nearest =
                    path.filter(|path| !path.exists() && !path.is_symlink()).and_then(|path| similar_name(&path));
                self.findings.push(RawMistake { nearest, ..RawMistake::new(element.span.clone(), what) });
                None
            }
        }
    }

    fn resolve_file(&mut self, FileKeys { from, to, sha256, mode }: &FileKeys) -> Result<Vec<ChildFile>, String> {
        let from = from.as_deref().unwrap_or_default();
        if let Some(why) = to.as_deref().and_then(misleading_path) {
            let why = why.split(':').next().unwrap_or(why);
            return Err(format!("{why}: write a path below the child's own folder, such as to = \"bin/app\""));
        }
        let url = from.contains("://").then(|| from.to_owned());
        let local = self.sources.folder.as_ref().filter(|_| url.is_none() && !from.is_empty());
        let Some(path) = local.map(|folder| folder.join(from)) else {
            let checksum = sha256.ok_or_else(|| without_checksum(from))?;
            let to = target(from.split(['?', '#']).next().unwrap_or(from), to.as_deref(), false);
            return Ok(vec![ChildFile { to, checksum, mode: mode.unwrap_or(DEFAULT_MODE), url }]);
        };
        if matches!(path.try_exists(), Ok(false)) {
            if let Ok(target) = path.read_link() {
                return Err(format!("{path:?} is a link to {target:?}, which does not exist: correct the link"));
            }
            let pattern = from.contains('*').then_some("patterns are not expanded, but you can name a whole folder");
            let why = misleading_path(from).or(pattern).unwrap_or("relative paths begin in the folder of the spec");
            return Err(format!("there is no file {path:?} ({why})"));
        }
        let mut files = self.sources.read(&path, &target(from, to.as_deref(), path.is_dir()))?;
        for file in &mut files {
            file.mode = mode.unwrap_or(file.mode);
            if sha256.is_some_and(|expected| expected != file.checksum) {
                return Err(format!("{:?} has the checksum {}: correct sha256, or remove it", file.to, file.checksum));
            }
        }
        Ok(files)
    }
}

fn without_checksum(from: &str) -> String {
    if from.is_empty() {
        format!("this names no file: expected {ENTRY}")
    } else if from.contains("://") {
        "a URL needs a checksum: write { from = \"https://...\", sha256 = \"...\" }; `sha256sum FILE` prints it".into()
    } else {
        "only `pando apply` can send files with a spec: upload this one first, and write { to = \"NAME\", sha256 = \"...\" }"
            .into()
    }
}

/// The path below the child's own folder. As with `cp`, a file keeps its name if `to` is written as a folder.
fn target(from: &str, to: Option<&str>, is_folder: bool) -> String {
    let name = Path::new(from).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let Some(to) = to else { return name.into() };
    if to.starts_with('/') {
        return to.into();
    }
    let name = (!is_folder && (to == "." || to.ends_with('/'))).then_some(name);
    to.split('/').filter(|part| !matches!(*part, "" | ".")).chain(name).collect::<Vec<_>>().join("/")
}

fn similar_name(path: &Path) -> Option<String> {
    nearest(path.file_name()?.to_str()?, names_in(path.parent()?).ok()?.iter().map(String::as_str))
}
