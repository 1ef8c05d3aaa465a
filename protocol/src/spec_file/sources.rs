//! Reads the files and folders that a spec names from the disk of the client.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::files::{Checksum, ChildFile, MAX_SENT_BYTES, MAX_SENT_FILE, MAX_TREE_FILES};

/// Tools change these folders all the time, and each change would restart the child.
const SKIPPED: [&str; 2] = [".git", "__pycache__"];
/// The write permissions of group and others are dropped, because they depend on the umask of whoever applies the spec.
const KEPT_MODE: u32 = 0o755;

/// The files that were read for one spec.
#[derive(Default)]
pub(super) struct FileSources {
    /// The folder in which relative paths begin. If it is `None`, nothing is read from the disk.
    pub folder: Option<PathBuf>,
    pub contents: BTreeMap<Checksum, Bytes>,
    checksums: BTreeMap<PathBuf, Checksum>,
    bytes: usize,
    visited: usize,
}

impl FileSources {
    /// Reads a file, or all files below a folder. `to` is empty for the child's own folder.
    pub fn read(&mut self, from: &Path, to: &str) -> Result<Vec<ChildFile>, String> {
        let mut files = Vec::new();
        let mut waiting = vec![(from.to_owned(), to.to_owned())];
        while let Some((path, to)) = waiting.pop() {
            self.visited += 1;
            // Folders count too, so that a loop of symbolic links comes to an end.
            if self.visited + waiting.len() > 2 * MAX_TREE_FILES {
                return Err(format!("a tree may have at most {MAX_TREE_FILES} files: pack them into an archive"));
            }
            let metadata = fs::metadata(&path).map_err(|error| unreadable(&path, &error))?;
            if metadata.is_dir() {
                let names = names_in(&path).map_err(|error| unreadable(&path, &error))?;
                let prefix = if to.is_empty() { to } else { to + "/" };
                waiting.extend(names.iter().map(|name| (path.join(name), format!("{prefix}{name}"))));
            } else if metadata.is_file() {
                let mode = metadata.permissions().mode() & KEPT_MODE;
                files.push(ChildFile { to, checksum: self.checksum(&path)?, mode, url: None });
            } else {
                return Err(format!("{path:?} is a pipe, socket or device: only files and folders can be sent"));
            }
        }
        if files.is_empty() { Err(format!("the folder {from:?} has no files")) } else { Ok(files) }
    }

    fn checksum(&mut self, path: &Path) -> Result<Checksum, String> {
        if let Some(known) = self.checksums.get(path) {
            return Ok(*known);
        }
        const ADVICE: &str = "put it on a web server, and write { from = \"https://...\", sha256 = \"...\" }";
        let mut content = Vec::new();
        File::open(path)
            .and_then(|file| file.take(MAX_SENT_FILE as u64 + 1).read_to_end(&mut content))
            .map_err(|error| unreadable(path, &error))?;
        if content.len() > MAX_SENT_FILE {
            return Err(format!("{path:?} is larger than {} MiB: {ADVICE}", MAX_SENT_FILE >> 20));
        }
        if self.bytes + content.len() > MAX_SENT_BYTES {
            return Err(format!("with {path:?}, the files of this spec exceed {} MiB: {ADVICE}", MAX_SENT_BYTES >> 20));
        }
        self.bytes += content.len();
        let checksum = Checksum::of(&content);
        self.checksums.insert(path.to_owned(), checksum);
        self.contents.insert(checksum, content.into());
        Ok(checksum)
    }
}

/// The names in a folder. Of a huge folder, it lists only enough to exceed the limit.
pub(super) fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(Path::new(".").join(folder))?.take(2 * MAX_TREE_FILES) {
        let name = entry?.file_name().into_string();
        names.push(name.map_err(|name| io::Error::other(format!("the name {name:?} is not UTF-8")))?);
    }
    names.retain(|name| !SKIPPED.contains(&name.as_str()));
    Ok(names)
}

fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("cannot read {path:?}: {error}")
}
