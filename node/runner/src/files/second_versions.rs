//! Keeps track of the sent files that exist in two versions, until the user has removed the second one.
//!
//! A child's folder lists its own, so the list moves with it. `files/second-versions` names the folders that have a list.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use pando_client::replace::FileReplacement;
use pando_node_host::disk::folder;
use pando_protocol::files::Checksum;
use pando_protocol::ids::Path as ChildPath;

use super::journals::{SUFFIXES, with_suffix};
use super::ledger::{items, path_in};
use super::writer::FolderWriter;

/// The list in a child's folder. It has two paths for each file, and each of them ends with a zero byte.
pub(super) const SECOND_VERSIONS: &str = ".pando-conflicts";
const INDEX: &str = "files/second-versions";
/// The word in the name of a version that the child has written.
pub(super) const KEPT: &str = "kept";
/// The word in the name of a version that was sent.
pub(super) const SENT: &str = "sent";
/// A longer name is cut, because it can have only 255 bytes with all its suffixes.
const LONGEST_NAME: usize = 225;

/// A sent file that exists in two versions. Both paths begin in the child's folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecondVersion {
    /// The path that the spec names.
    pub path: PathBuf,
    /// The version that is not in use.
    pub beside: PathBuf,
}

impl SecondVersion {
    /// Whether the child has written the version that is not in use.
    pub fn is_of_child(&self) -> bool {
        self.beside
            .extension()
            .is_some_and(|last| last.as_bytes().starts_with(KEPT.as_bytes()))
    }
}

/// The second versions that still exist in a folder, the oldest first. This blocks.
pub(super) fn existing(child: &mut FolderWriter) -> impl Iterator<Item = SecondVersion> {
    let list = child.read(SECOND_VERSIONS.as_ref());
    let mut paths = list.into_iter().flat_map(items).map_while(|item| path_in(&item));
    let listed = std::iter::from_fn(move || {
        Some(SecondVersion {
            path: paths.next()?,
            beside: paths.next()?,
        })
    });
    listed.filter(|one| child.metadata(&one.beside).is_some())
}

/// Chooses and lists a free name beside each path. This blocks.
pub(super) fn reserve(paths: &[&Path], word: &str, child: &mut FolderWriter) -> io::Result<Vec<SecondVersion>> {
    let mut taken = BTreeSet::new();
    let mut added = Vec::new();
    for path in paths {
        let beside = free_name(path, word, &taken, child);
        taken.insert(beside.clone());
        added.push(SecondVersion {
            path: path.into(),
            beside,
        });
    }
    let mut list = Vec::new();
    for SecondVersion { path, beside } in existing(child).chain(added.iter().cloned()) {
        list.extend([path.as_os_str().as_bytes(), b"\0", beside.as_os_str().as_bytes(), b"\0"].concat());
    }
    child.save(SECOND_VERSIONS, &list)?;
    Ok(added)
}

fn free_name(path: &Path, word: &str, taken: &BTreeSet<PathBuf>, child: &mut FolderWriter) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    while name.len() > LONGEST_NAME {
        name.pop();
    }
    let mut number = 1;
    loop {
        let beside = path.with_file_name(format!("{name}.{word}-{number}"));
        let mut suffixes = SUFFIXES.into_iter().chain([""]);
        if !taken.contains(&beside) && suffixes.all(|suffix| child.metadata(&with_suffix(&beside, suffix)).is_none()) {
            return beside;
        }
        number += 1;
    }
}

/// The children whose folders may have second versions. This blocks.
pub(super) fn indexed(data: &Path) -> BTreeSet<ChildPath> {
    let entries = fs::read_dir(data.join(INDEX)).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| fs::read_to_string(entry.path()).ok()?.parse().ok())
        .collect()
}

/// This blocks.
pub(super) fn add_to_index(data: &Path, child: &str) -> io::Result<()> {
    let file = index_file(data, child);
    if fs::read(&file).is_ok_and(|found| found == child.as_bytes()) {
        return Ok(());
    }
    folder::make(&data.join(INDEX))?;
    FileReplacement::of(&file).write(child.as_bytes())
}

/// This blocks.
pub(super) fn remove_from_index(data: &Path, child: &str) {
    _ = fs::remove_file(index_file(data, child));
}

fn index_file(data: &Path, child: &str) -> PathBuf {
    data.join(INDEX).join(Checksum::of(child.as_bytes()).to_string())
}
