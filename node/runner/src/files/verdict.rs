//! Decides whether each file of a spec is written or the child's version is kept.
//! See `docs/files.md#if-the-child-changes-a-file`. All functions block.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use pando_protocol::spec::{FolderMarker, ProcessSpec};

use super::conflicts::staying_file;
use super::content::{FOLDER, Kind, Sent, checksum_at, is_torn_copy};
use super::journals;
use super::ledger::{Base, Ledger};
use super::writer::FolderWriter;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The sent content is there.
    Present,
    /// The sent content is there, but with another mode.
    Refresh,
    /// The sent content replaces whatever is there.
    Write,
    /// What the child has made of the path stays.
    Keep,
    /// The child's version gets another name, and the sent content takes its place.
    SetAside,
    /// Nobody knows whether the sent content has changed. The child's version stays, and the sent one gets another name.
    Offer,
}

pub(super) type Verdicts<'s> = BTreeMap<&'s Path, Verdict>;

impl Verdict {
    pub fn needs_source(self) -> bool {
        !matches!(self, Self::Present | Self::Keep)
    }

    pub fn leaves_it_to_the_child(self) -> bool {
        matches!(self, Self::Keep | Self::Offer)
    }
}

/// Judges the small files or the packages of a spec. It changes nothing.
pub(super) fn judge<'s>(
    all: &'s BTreeMap<PathBuf, Sent>,
    spec: &ProcessSpec,
    ledger: &Ledger,
    child: &mut FolderWriter,
) -> Verdicts<'s> {
    let mut judge = Judge { spec, ledger, child };
    let mut verdicts = Verdicts::new();
    // A folder comes before its content, and a database before its journals.
    for (path, sent) in all {
        let verdict = match judge.inherited(path, &verdicts) {
            Some(verdict) => verdict,
            None => match judge.of_path(path, sent) {
                Verdict::Keep if sent.kind == Kind::Folder && judge.has_news_below(path, all) => Verdict::SetAside,
                verdict => verdict,
            },
        };
        verdicts.insert(path, verdict);
    }
    verdicts
}

struct Judge<'j> {
    spec: &'j ProcessSpec,
    ledger: &'j Ledger,
    child: &'j mut FolderWriter,
}

impl Judge<'_> {
    /// The verdict that follows from that of the path's folder or database.
    fn inherited(&mut self, path: &Path, verdicts: &Verdicts<'_>) -> Option<Verdict> {
        if verdicts.get(path.parent()?) == Some(&Verdict::Keep) {
            return Some(Verdict::Keep);
        }
        let database = journals::database_of(path, self.child)?;
        if let Some(Verdict::Write | Verdict::SetAside) = verdicts.get(database.as_path()) {
            Some(Verdict::Write)
        } else if self.spec.place.stay && self.ledger.is_changed(&database, self.child) {
            Some(Verdict::Keep)
        } else {
            None
        }
    }

    fn of_path(&mut self, path: &Path, sent: &Sent) -> Verdict {
        let found = checksum_at(path, self.child);
        if found == Some(sent.checksum) {
            let mode = self.child.metadata(path).map(|found| found.mode() & 0o7777);
            let has_mode = sent.kind == Kind::Link || mode == Some(sent.mode);
            return if has_mode { Verdict::Present } else { Verdict::Refresh };
        }
        if found == Some(FOLDER) {
            return match staying_file(path, &BTreeSet::new(), self.child) {
                None => Verdict::Write,
                Some(_) if self.spec.place.stay && self.was_sent(path, sent) => Verdict::Keep,
                Some(_) => Verdict::SetAside,
            };
        }
        let has_own_content = self.ledger.is_foreign(path, found) && !self.is_torn(path, sent);
        if !has_own_content && !self.ledger.has_changed_journal(path, self.child) {
            Verdict::Write
        } else if !self.spec.place.stay {
            self.without_stay(path, sent)
        } else if found.is_none() {
            // Only the journals of a database are left.
            Verdict::SetAside
        } else if self.was_sent(path, sent) {
            Verdict::Keep
        } else if self.may_have_been_sent(path, sent) {
            Verdict::Offer
        } else {
            Verdict::SetAside
        }
    }

    /// Such a child gets a fresh copy. But a folder or a link is no copy of its file, and it may have stayed until now.
    fn without_stay(&mut self, path: &Path, sent: &Sent) -> Verdict {
        let has_stayed = self.ledger.entries.get(path).is_some_and(|entry| entry.has_stayed);
        let loses_file = sent.kind != Kind::File && self.child.metadata(path).is_some_and(|found| found.is_file());
        if has_stayed || (loses_file && !self.was_sent(path, sent)) {
            Verdict::SetAside
        } else {
            Verdict::Write
        }
    }

    /// A copy that was synced cannot be torn. If it looks so, the child has shortened it.
    fn is_torn(&mut self, path: &Path, sent: &Sent) -> bool {
        let entry = self.ledger.entries.get(path);
        entry.is_some_and(|entry| entry.next.is_some() || (self.spec.place.stay && !entry.has_stayed))
            && is_torn_copy(path, sent, self.child)
    }

    /// Whether the child has got this very content before.
    fn was_sent(&self, path: &Path, sent: &Sent) -> bool {
        let entry = self.ledger.entries.get(path);
        entry.is_some_and(|entry| entry.next.is_none() && entry.base == Base::Content(sent.checksum))
    }

    fn may_have_been_sent(&self, path: &Path, sent: &Sent) -> bool {
        if sent.kind != Kind::File {
            return false;
        }
        let Some(entry) = self.ledger.entries.get(path) else {
            // An operator has put the data into the child's new home.
            return matches!(self.spec.place.marker, Some(FolderMarker::Write(_)));
        };
        match entry.base {
            _ if entry.next.is_some() => false,
            Base::Content(_) => false,
            Base::Length(length) => sent.from.metadata().is_ok_and(|source| source.len() == length),
            Base::Unknown => true,
        }
    }

    /// Whether something must be written into a folder that the child has replaced, as with a link to another disk.
    fn has_news_below(&self, folder: &Path, all: &BTreeMap<PathBuf, Sent>) -> bool {
        let mut below = all
            .range(folder.to_owned()..)
            .take_while(|(path, _)| path.starts_with(folder));
        below.any(|(path, sent)| !self.was_sent(path, sent))
            || self
                .spec
                .files
                .iter()
                .any(|file| Path::new(&file.to).starts_with(folder))
    }
}
