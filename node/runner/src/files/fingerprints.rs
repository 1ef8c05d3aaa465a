//! Tells without reading a file whether it is still as its package had it.
//!
//! A fingerprint is `INODE:LENGTH:TIME`, or only the inode of a folder. A child can restore all of that. So a *proof*
//! follows the inode: the time of the last change, which only the kernel sets, and the checksum of the content at that
//! time. Earlier releases ignore all before the first colon.
//!
//! A new owner changes that time too. So if a child has another user than its node, its first update reads all its files.

use std::collections::HashMap;
use std::fmt::Write;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use pando_node_guard::ownership::is_folder;
use pando_protocol::files::Checksum;
use rustix::fs::Stat;

use super::content::{Kind, Sent};
use super::ledger::{items, word_and_path};
use super::writer::FolderWriter;

/// A fingerprint with a proof usually fits into this many bytes.
const USUAL_BYTES: usize = 128;

/// The fingerprint that each entry of a package had when it was installed.
pub(super) struct Fingerprints(HashMap<PathBuf, String>);

/// An entry of a child's folder that had this content when it was looked at.
pub(super) type Sighting<'p> = (&'p Path, Stat, Checksum);

impl Fingerprints {
    pub fn read(list: Option<impl Read>) -> Self {
        let parse = |item: Vec<u8>| word_and_path(&item).map(|(word, path)| (path, word.to_owned()));
        Self(list.into_iter().flat_map(items).filter_map(parse).collect())
    }

    /// `clock` is a file that was changed after all sightings. An entry that is as new gets no proof, because its next
    /// change could get the same time. Neither does one on another file system, whose times may be coarser.
    pub fn encode(all: &[Sighting<'_>], clock: Option<&Stat>) -> Vec<u8> {
        let changed = |file: &Stat| (file.st_ctime, file.st_ctime_nsec);
        let mut list = Vec::with_capacity(all.len() * 2 * USUAL_BYTES);
        for (path, found, content) in all {
            let is_older = clock.is_some_and(|clock| found.st_dev == clock.st_dev && changed(found) < changed(clock));
            let word = fingerprint(found, is_older.then_some(*content));
            for part in [word.as_bytes(), b" ", path.as_os_str().as_bytes(), b"\0"] {
                list.extend_from_slice(part);
            }
        }
        list
    }

    /// Whether the entry that was `found` at this path certainly has the sent content and mode.
    pub fn prove(&self, path: &Path, found: &Stat, sent: &Sent) -> bool {
        let has_content = match sent.kind() {
            Kind::Folder => is_folder(found),
            Kind::File | Kind::Link => {
                !is_folder(found) && self.0.get(path) == Some(&fingerprint(found, Some(sent.checksum)))
            }
        };
        has_content && found.st_mode & 0o7777 == sent.mode
    }

    /// Whether an entry still has its length and time. Unlike a proof, these survive a copy of the data folder.
    pub fn is_untouched(&self, path: &Path, child: &mut FolderWriter) -> bool {
        self.0.contains_key(path) && child.stat(path).is_some_and(|found| self.resemble(path, &found))
    }

    /// Works like [`Self::is_untouched`], but a folder needs no fingerprint.
    pub fn resemble(&self, path: &Path, found: &Stat) -> bool {
        self.length_and_time(path) == without_inode(&fingerprint(found, None))
    }

    /// The length that a file had.
    pub fn length(&self, path: &Path) -> Option<u64> {
        self.length_and_time(path).split(':').next()?.parse().ok()
    }

    fn length_and_time(&self, path: &Path) -> &str {
        self.0.get(path).map_or("", |then| without_inode(then))
    }
}

/// The paths in a list of fingerprints, each with the length that its file had. The fuzz target uses this.
pub fn fingerprinted_lengths(list: &[u8]) -> HashMap<PathBuf, Option<u64>> {
    let all = Fingerprints::read(Some(list));
    all.0.keys().map(|path| (path.clone(), all.length(path))).collect()
}

fn fingerprint(found: &Stat, content: Option<Checksum>) -> String {
    if is_folder(found) {
        return found.st_ino.to_string();
    }
    let mut word = String::with_capacity(USUAL_BYTES);
    _ = write!(word, "{}", found.st_ino);
    if let Some(content) = content {
        _ = write!(word, ",{}.{},{content}", found.st_ctime, found.st_ctime_nsec);
    }
    _ = write!(word, ":{}:{}.{}", found.st_size, found.st_mtime, found.st_mtime_nsec);
    word
}

/// It is empty for a folder.
fn without_inode(fingerprint: &str) -> &str {
    fingerprint.split_once(':').map_or("", |(_, rest)| rest)
}
