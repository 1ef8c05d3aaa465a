//! Lists and checks the files of a spec.

use std::collections::BTreeSet;

use super::{Pool, ProcessSpec, SupervisorSpec, TreeSpec, Work};
use crate::files::{Checksum, ChildFile, MAX_CHILD_FILES};
use crate::ids::Path;

/// The longest path of a file. No part of it is then too long for a file system.
const MAX_PATH: usize = 255;
/// The most bytes in all URLs of a child. A node gets them with each run.
const MAX_URL_BYTES: usize = 16 << 10;

impl TreeSpec {
    /// The processes and pools that have files, in tree order.
    pub fn children_with_files(&self) -> Vec<(Path, &ProcessSpec)> {
        let mut found = Vec::new();
        collect(&Path::root(&self.name), &self.root, &mut found);
        found
    }

    /// The files that the voters must store for this spec.
    pub fn sent_files(&self) -> BTreeSet<Checksum> {
        self.children_with_files().into_iter().flat_map(|(_, process)| process.sent_files()).collect()
    }
}

fn collect<'s>(at: &Path, supervisor: &'s SupervisorSpec, found: &mut Vec<(Path, &'s ProcessSpec)>) {
    for child in &supervisor.children {
        match &child.work {
            Work::Supervisor(below) => collect(&at.child(&child.id), below, found),
            Work::Process(process) | Work::Pool(Pool { process, .. }) if !process.files.is_empty() => {
                found.push((at.child(&child.id), process));
            }
            Work::Process(_) | Work::Pool(_) => {}
        }
    }
}

impl ProcessSpec {
    /// The files that the voters must store for this process.
    pub fn sent_files(&self) -> impl Iterator<Item = Checksum> {
        self.files.iter().filter(|file| file.url.is_none()).map(|file| file.checksum)
    }

    /// The first mistake in the key `files`.
    pub(super) fn mistake_in_files(&self) -> Option<String> {
        if self.files.len() > MAX_CHILD_FILES {
            return Some(format!("a child may have at most {MAX_CHILD_FILES} files: pack them into an archive"));
        }
        if self.files.iter().flat_map(|file| &file.url).map(String::len).sum::<usize>() > MAX_URL_BYTES {
            return Some(format!("the URLs of a child may have at most {MAX_URL_BYTES} bytes together"));
        }
        if !self.files.is_empty() && self.cwd.as_ref().is_some_and(|cwd| cwd.starts_with('/')) {
            let why = "files go into the child's own folder, and the child would not find them from an absolute cwd";
            return Some(format!("{why}: remove cwd, or make it relative"));
        }
        self.files.iter().find_map(ChildFile::mistake).or_else(|| collision(&self.files))
    }
}

fn collision(files: &[ChildFile]) -> Option<String> {
    let mut paths = BTreeSet::new();
    if let Some(twice) = files.iter().find(|file| !paths.insert(file.to.as_str())) {
        return Some(format!("two files would be named {:?}: rename one with {{ from = ..., to = ... }}", twice.to));
    }
    let mut folders = paths.iter().flat_map(|path| path.match_indices('/').map(|(end, _)| &path[..end]));
    let both = folders.find(|folder| paths.contains(folder))?;
    Some(format!("{both:?} would be both a file and a folder: rename one with {{ from = ..., to = ... }}"))
}

impl ChildFile {
    /// What is wrong with this file, whatever other files the child has.
    pub(crate) fn mistake(&self) -> Option<String> {
        let Self { to, checksum: _, mode, url } = self;
        if to.len() > MAX_PATH {
            Some(format!("a path of {} bytes is too long for a file: at most {MAX_PATH} are allowed", to.len()))
        } else if to.contains(char::is_control) || to.split('/').any(|part| matches!(part, "" | "." | "..")) {
            Some(format!("{to:?} is not a path below the child's own folder: write one such as to = \"bin/app\""))
        } else if *mode > 0o777 || mode & 0o400 == 0 {
            Some(format!("mode {mode:o} is not possible: expected \"400\" to \"777\", so that the owner can read it"))
        } else if url.as_deref().is_some_and(|url| !is_http(url)) {
            Some("expected a URL such as \"https://example.com/app\": http or https, a host, and no blanks".into())
        } else {
            None
        }
    }
}

fn is_http(url: &str) -> bool {
    let Some((scheme, rest)) = url.split_once("://") else { return false };
    matches!(scheme.to_ascii_lowercase().as_str(), "http" | "https")
        && rest.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[')
        && !rest.contains(|c: char| c.is_whitespace() || c.is_control())
}
