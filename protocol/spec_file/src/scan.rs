//! Lists a local file, or all that lies below a local folder.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use glob::{MatchOptions, Pattern};

use pando_protocol::package::{MAX_PACKAGE_BYTES, MAX_PACKAGE_FILES};

/// The folders that are never uploaded. Git and Python change them all the time, so each `pando apply` would see new
/// files and restart the child.
const SKIPPED: [&str; 2] = [".git", "__pycache__"];

/// A file, folder or link on the disk of the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub path: PathBuf,
    /// The path of the entry below the folder that was scanned.
    pub name: String,
    pub mode: u32,
    pub kind: EntryKind,
}

impl Entry {
    pub fn is_file(&self) -> bool {
        matches!(self.kind, EntryKind::File { .. })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum EntryKind {
    File { bytes: u64 },
    Folder { is_empty: bool },
    Link { target: PathBuf },
}

/// A pattern of `exclude`. As in `.gitignore`, one without a slash matches a name at any depth.
#[derive(Debug, Clone)]
pub struct Exclusion {
    pattern: Pattern,
    is_anchored: bool,
    only_folders: bool,
}

impl Exclusion {
    /// Reads a pattern. The error is a message for the user.
    pub fn new(text: &str) -> Result<Self, String> {
        let trimmed = text.trim_end_matches('/');
        let from_top = trimmed.trim_start_matches("./").trim_start_matches('/');
        if from_top.is_empty() || text.starts_with('!') {
            return Err(format!(
                "{text:?} is not a pattern: write one such as \".env\", \"*.log\" or \"tmp/cache\""
            ));
        }
        let pattern = Pattern::new(from_top).map_err(|error| format!("{text:?} is not a pattern: {}", error.msg))?;
        Ok(Self {
            pattern,
            is_anchored: trimmed.contains('/'),
            only_folders: text.ends_with('/'),
        })
    }

    /// Whether the pattern matches the file or folder at `path`, which has this `name` below the sent folder.
    pub fn matches(&self, name: &str, path: &Path) -> bool {
        let options = MatchOptions {
            require_literal_separator: true,
            ..MatchOptions::new()
        };
        let subject = if self.is_anchored {
            name
        } else {
            name.rsplit('/').next().unwrap_or(name)
        };
        self.pattern.matches_with(subject, options) && (!self.only_folders || path.is_dir())
    }
}

/// Lists `top` and everything below it, sorted by name, with each folder before its content. Names are relative to
/// `top`, so the name of `top` itself is empty.
pub(super) fn scan(top: &Path, exclude: &[Exclusion], keep_links: bool) -> Result<Vec<Entry>, String> {
    let mut entries = Vec::new();
    let mut waiting = vec![(top.to_owned(), String::new())];
    let mut files = 0;
    let mut bytes = 0;
    let too_many =
        || format!("{top:?} has more than {MAX_PACKAGE_FILES} files or folders: leave some out with exclude");
    while let Some((path, name)) = waiting.pop() {
        let metadata = if keep_links && !name.is_empty() {
            fs::symlink_metadata(&path)
        } else {
            fs::metadata(&path)
        };
        let metadata = metadata.map_err(|error| match path.is_symlink() {
            true => format!(
                "{}; it is a link, which keep_links = true would send as it is",
                unreadable(&path, &error)
            ),
            false => unreadable(&path, &error),
        })?;
        let kind = if metadata.is_dir() {
            let names = names_in(&path).map_err(|error| unreadable(&path, &error))?;
            let prefix = if name.is_empty() {
                String::new()
            } else {
                format!("{name}/")
            };
            let is_empty = names.is_empty();
            let below = names.into_iter().rev().filter(|name| !SKIPPED.contains(&name.as_str()));
            let below = below.map(|name| (path.join(&name), format!("{prefix}{name}")));
            let before = waiting.len();
            waiting.extend(below.filter(|(path, name)| !exclude.iter().any(|one| one.matches(name, path))));
            EntryKind::Folder {
                is_empty: is_empty || (!exclude.is_empty() && waiting.len() == before),
            }
        } else if metadata.is_file() {
            EntryKind::File { bytes: metadata.len() }
        } else if metadata.is_symlink() {
            EntryKind::Link {
                target: path.read_link().map_err(|error| unreadable(&path, &error))?,
            }
        } else {
            return Err(format!(
                "{path:?} is a pipe, socket or device: only files and folders can be sent"
            ));
        };
        files += usize::from(!metadata.is_dir());
        bytes += if metadata.is_file() { metadata.len() } else { 0 };
        // A link has all permissions on Linux, but not on macOS. Both must pack the same archive.
        let mode = if metadata.is_symlink() {
            0o777
        } else {
            metadata.permissions().mode() & 0o777
        };
        entries.push(Entry { path, name, mode, kind });
        // Refuse too many files, and also too many entries in total, folders included. Without the second limit, a loop
        // of symbolic links that contains only folders would be scanned without end.
        if files > MAX_PACKAGE_FILES || entries.len() + waiting.len() > 2 * MAX_PACKAGE_FILES {
            return Err(too_many());
        }
        if bytes > MAX_PACKAGE_BYTES {
            return Err(format!(
                "{top:?} is larger than 1 GiB: leave something out, or let the nodes download it from a URL"
            ));
        }
    }
    Ok(entries)
}

/// The sorted names in a folder.
pub(super) fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(Path::new(".").join(folder))? {
        let name = entry?.file_name().into_string();
        names.push(name.map_err(|name| io::Error::other(format!("the name {name:?} is not UTF-8")))?);
        if names.len() > 10 * MAX_PACKAGE_FILES {
            return Err(io::Error::other(format!("it has more than {MAX_PACKAGE_FILES} files")));
        }
    }
    names.sort();
    Ok(names)
}

pub(super) fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("cannot read {path:?}: {error}")
}
