//! The *ledger* of a child's folder says what Pando has written at each path. Any other content is the child's.
//!
//! It has a heading and then one entry for each path, and each of them ends with a zero byte. It holds only checksums, so it
//! stays true if the folder is copied to another node.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use pando_protocol::files::Checksum;

use super::content::{Sent, checksum_at};
use super::journals;
use super::writer::{BYTECODE, FolderWriter, below};

/// The name of the ledger in the folder of a staying child. The node keeps that of another child itself.
pub(super) const LEDGER: &str = ".pando-files";
/// The most bytes that are read of a list in a child's folder, because the child can change it.
const MAX_LIST: u64 = 256 << 20;
/// The most conflicts that are named for one child.
const NAMED_CONFLICTS: usize = 10;

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    /// The heading of `.pando-packages` that the entries cover. Another one there comes from a build without a ledger.
    pub heading: Vec<u8>,
    pub entries: BTreeMap<PathBuf, Entry>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry {
    pub origin: Origin,
    pub base: Base,
    /// The content of a write that may not have finished.
    pub next: Option<Checksum>,
    /// The mode that was sent, if it is known.
    pub mode: Option<u32>,
    /// Whether a staying child has got the file. It was synced before that.
    pub has_stayed: bool,
    pub claim: Claim,
}

/// What the child has done with a sent file since Pando last wrote it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    None,
    /// The child has changed the file. It stays its own, even if a later spec sends just that content.
    Changed,
    /// The spec sends another version too, which the child has not got.
    Conflict,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Small,
    Package,
    /// The spec no longer has the file, but the child has changed it. A revert may bring it back.
    Dropped,
}

/// What is known about the content that was last sent to a path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Base {
    Content(Checksum),
    Length(u64),
    Unknown,
}

impl Ledger {
    /// Leaves out invalid entries, whose files thus count as the child's.
    pub fn read(list: impl Read) -> Self {
        let mut items = items(list);
        let heading = items.next().unwrap_or_default();
        let entries = items.filter_map(|item| parse_entry(&item)).collect();
        Self { heading, entries }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = [&self.heading[..], b"\0"].concat();
        for (path, entry) in &self.entries {
            _ = write!(bytes, "{entry} ");
            bytes.extend_from_slice(path.as_os_str().as_bytes());
            bytes.push(0);
        }
        bytes
    }

    pub fn paths_from(&self, origin: Origin) -> impl Iterator<Item = &PathBuf> {
        let chosen = self.entries.iter().filter(move |(_, entry)| entry.origin == origin);
        chosen.map(|(path, _)| path)
    }

    /// The paths whose sent version the child has not got.
    pub fn conflicts(&self) -> impl Iterator<Item = (&PathBuf, &Entry)> {
        self.entries.iter().filter(|(_, entry)| entry.claim == Claim::Conflict)
    }

    /// The first conflicts. A folder stands for its content.
    pub fn kept_files(&self) -> Vec<String> {
        let paths = self.conflicts().map(|(path, _)| path);
        let tops = paths.filter(|path| !path.parent().is_some_and(|folder| self.is_conflict(folder)));
        tops.take(NAMED_CONFLICTS)
            .map(|path| path.display().to_string())
            .collect()
    }

    pub fn is_conflict(&self, path: &Path) -> bool {
        let entry = self.entries.get(path);
        entry.is_some_and(|entry| entry.claim == Claim::Conflict)
    }

    pub fn is_claimed(&self, path: &Path) -> bool {
        self.entries.get(path).is_some_and(|entry| entry.claim != Claim::None)
    }

    pub fn has_stayed(&self, path: &Path) -> bool {
        self.entries.get(path).is_some_and(|entry| entry.has_stayed)
    }

    /// Whether what is at `path` must outlast its entry in the spec. A journal follows its database. This blocks.
    pub fn belongs_to_child(&self, path: &Path, child: &mut FolderWriter) -> bool {
        let database = journals::database_of(path, child);
        let mut paths = database.as_deref().into_iter().chain([path]);
        paths.any(|path| self.is_claimed(path) || self.is_changed(path, child))
    }

    /// Whether the child has written what is at `path`, or a journal of it. This blocks.
    pub fn is_changed(&self, path: &Path, child: &mut FolderWriter) -> bool {
        self.is_foreign(path, checksum_at(path, child)) || self.has_changed_journal(path, child)
    }

    /// Whether `found` is content that Pando has not written at `path`. Python can always make its bytecode again.
    pub fn is_foreign(&self, path: &Path, found: Option<Checksum>) -> bool {
        let Some(found) = found else { return false };
        let is_written = |entry: &Entry| entry.base == Base::Content(found) || entry.next == Some(found);
        !self.entries.get(path).is_some_and(is_written) && !path.iter().any(|part| part == BYTECODE)
    }

    /// Whether a journal has rows for the database at `path`, whose own bytes may still be as they were sent. This blocks.
    pub fn has_changed_journal(&self, path: &Path, child: &mut FolderWriter) -> bool {
        let filled = journals::with_rows(path, child);
        filled
            .iter()
            .any(|journal| self.is_foreign(journal, checksum_at(journal, child)))
    }
}

impl Entry {
    pub fn new(origin: Origin, base: Base) -> Self {
        Self {
            origin,
            base,
            next: None,
            mode: None,
            has_stayed: false,
            claim: Claim::None,
        }
    }

    /// Whether a package has put just this at the path, and nothing else is noted about it.
    pub fn has_installed(&self, sent: &Sent) -> bool {
        let is_as_sent = self.base == Base::Content(sent.checksum) && self.mode == Some(sent.mode);
        is_as_sent && self.origin == Origin::Package && self.next.is_none() && self.claim == Claim::None
    }

    pub fn lacks_base_from_package(&self) -> bool {
        self.origin == Origin::Package && self.claim != Claim::Conflict && !matches!(self.base, Base::Content(_))
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.origin {
            Origin::Small => "small,",
            Origin::Package => "package,",
            Origin::Dropped => "dropped,",
        })?;
        match self.base {
            Base::Content(checksum) => write!(f, "{checksum},")?,
            Base::Length(length) => write!(f, "{length},")?,
            Base::Unknown => f.write_str("-,")?,
        }
        match self.next {
            Some(next) => write!(f, "{next},")?,
            None => f.write_str("-,")?,
        }
        match self.mode {
            Some(mode) => write!(f, "{mode:o},")?,
            None => f.write_str("-,")?,
        }
        let claim = match self.claim {
            Claim::None => "",
            Claim::Changed => ",changed",
            Claim::Conflict => ",conflict",
        };
        write!(f, "{}{claim}", self.has_stayed)
    }
}

/// Reads the paths in a file `.pando-files`. Each returned path is relative, and has no `..`.
pub fn ledger_paths(list: impl Read) -> Vec<PathBuf> {
    Ledger::read(list).entries.into_keys().collect()
}

/// The items of a list, each of which ends with a zero byte.
pub(super) fn items(list: impl Read) -> impl Iterator<Item = Vec<u8>> {
    BufReader::with_capacity(64 << 10, list.take(MAX_LIST))
        .split(0)
        .map_while(Result::ok)
}

/// The path in an item, unless it leads out of the folder.
pub(super) fn path_in(item: &[u8]) -> Option<PathBuf> {
    below(OsStr::from_bytes(item).as_ref()).ok()
}

/// Splits an item that has a word, a space and a path.
pub(super) fn word_and_path(item: &[u8]) -> Option<(&str, PathBuf)> {
    let space = item.iter().position(|byte| *byte == b' ')?;
    Some((str::from_utf8(&item[..space]).ok()?, path_in(&item[space + 1..])?))
}

fn parse_entry(item: &[u8]) -> Option<(PathBuf, Entry)> {
    let (fields, path) = word_and_path(item)?;
    let mut fields = fields.split(',');
    let origin = match fields.next()? {
        "small" => Origin::Small,
        "package" => Origin::Package,
        "dropped" => Origin::Dropped,
        _ => return None,
    };
    let base = fields.next()?;
    let base = match base.parse() {
        Ok(checksum) => Base::Content(checksum),
        Err(_) => base.parse().map_or(Base::Unknown, Base::Length),
    };
    let entry = Entry {
        origin,
        base,
        next: fields.next()?.parse().ok(),
        mode: u32::from_str_radix(fields.next()?, 8).ok(),
        has_stayed: fields.next()?.parse().ok()?,
        claim: match fields.next() {
            Some("changed") => Claim::Changed,
            Some("conflict") => Claim::Conflict,
            _ => Claim::None,
        },
    };
    Some((path, entry))
}
