//! Changes a child's folder together with its [ledger](super::ledger). All functions block.
//!
//! The ledger names a write before it begins, and calls it finished only after a sync. So after a power cut, a torn copy
//! does not pass for the work of a staying child.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use super::content::{FOLDER, Kind, Sent, checksum_at};
use super::install::ChildFolder;
use super::journals::{self, with_suffix};
use super::ledger::{Base, Claim, Entry, LEDGER, Ledger, Origin};
use super::verdict::{Verdict, Verdicts};
use super::writer::{FolderWriter, at, is_python};

/// Where a ledger is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LedgerPlace {
    /// In the folder of a child that stays, once did, or has had a conflict.
    Folder,
    Node,
    /// The folder is deleted with its run.
    Nowhere,
}

/// An open folder of a child.
pub(super) struct FolderUpdate<'f> {
    folder: &'f ChildFolder,
    pub child: FolderWriter,
    pub ledger: Ledger,
    place: LedgerPlace,
    /// The ledger that is stored in that place.
    saved: Option<Ledger>,
}

impl<'f> FolderUpdate<'f> {
    /// Reads the stored ledger. One that is in the folder remains there.
    #[expect(clippy::disallowed_methods, reason = "on a thread of its own")]
    pub fn open(folder: &'f ChildFolder, mut child: FolderWriter, wanted: LedgerPlace) -> Self {
        let (file, found, place) = match child.read(LEDGER.as_ref()) {
            Ok(file) => (Some(file), LedgerPlace::Folder, LedgerPlace::Folder),
            Err(_) => (File::open(&folder.lists.ledger).ok(), LedgerPlace::Node, wanted),
        };
        let ledger = file.map(Ledger::read).unwrap_or_default();
        let is_saved = found == place || ledger.entries.is_empty();
        let saved = is_saved.then(|| ledger.clone());
        Self {
            folder,
            child,
            ledger,
            place,
            saved,
        }
    }

    /// Stores the ledger if it has changed.
    pub fn save(&mut self) -> io::Result<()> {
        if self.saved.as_ref() == Some(&self.ledger) {
            return Ok(());
        }
        match self.place {
            LedgerPlace::Folder => {
                self.child.save(LEDGER, &self.ledger.encode())?;
                self.folder.lists.write_ledger(&[])?;
            }
            LedgerPlace::Node => self.folder.lists.write_ledger(&self.ledger.encode())?,
            LedgerPlace::Nowhere => {}
        }
        self.saved = Some(self.ledger.clone());
        Ok(())
    }

    /// Removes these paths, except for what the child has changed.
    pub fn drop_paths(&mut self, leaving: &BTreeSet<PathBuf>) {
        let Self { child, ledger, .. } = self;
        // All paths are judged before the first removal, because a journal is recognized by its database.
        let changed = BTreeSet::from_iter(leaving.iter().filter(|path| ledger.belongs_to_child(path, child)));
        // With `PYTHONPYCACHEPREFIX`, all bytecode is in the top folder. It could pass for that of a file which returns.
        if leaving.iter().any(|path| is_python(path)) {
            _ = child.remove_bytecode_in("".as_ref());
        }
        for path in leaving.iter().rev() {
            let Some(entry) = ledger.entries.get_mut(path) else {
                continue;
            };
            let origin = std::mem::replace(&mut entry.origin, Origin::Dropped);
            if changed.contains(path) {
                if entry.claim == Claim::Conflict {
                    entry.claim = Claim::Changed;
                }
                continue;
            }
            if entry.base == Base::Content(FOLDER) {
                _ = child.remove_bytecode_in(path);
            }
            _ = child.remove_bytecode_of(path);
            // This fails for a folder into which the child has put its own files, so such a folder stays.
            _ = child.remove(path);
            if origin == Origin::Small {
                child.remove_empty_folders_above(path);
            }
        }
        ledger
            .entries
            .retain(|path, entry| entry.origin != Origin::Dropped || child.metadata(path).is_some());
    }

    /// Notes the coming writes.
    pub fn begin(&mut self, origin: Origin, all: &BTreeMap<PathBuf, Sent>, verdicts: &Verdicts<'_>) -> io::Result<()> {
        for (path, verdict) in verdicts {
            if verdict.writes() {
                let is_of_child =
                    *verdict == Verdict::Refresh && self.ledger.is_foreign(path, Some(all[*path].checksum));
                let entry = self
                    .ledger
                    .entries
                    .entry(path.into())
                    .or_insert(Entry::new(origin, Base::Unknown));
                // An interrupted update may have written the file completely.
                if let Some(next) = entry.next
                    && checksum_at(path, &mut self.child) == Some(next)
                {
                    entry.base = Base::Content(next);
                }
                if is_of_child {
                    entry.claim = Claim::Changed;
                }
                entry.origin = origin;
                entry.next = Some(all[*path].checksum);
            }
        }
        self.save()?;
        for (path, _) in verdicts.iter().filter(|(_, verdict)| **verdict == Verdict::Write) {
            self.remove_stale_journals(path).map_err(at(path))?;
        }
        Ok(())
    }

    /// Notes that the child has got these files. Those of a staying child must be synced by now.
    pub fn finish(&mut self, origin: Origin, all: &BTreeMap<PathBuf, Sent>, verdicts: &Verdicts<'_>, stays: bool) {
        for (path, sent) in all {
            let verdict = verdicts[path.as_path()];
            let old = self.ledger.entries.get(path);
            let has_new_mode = old.and_then(|old| old.mode).is_some_and(|mode| mode != sent.mode);
            if verdict == Verdict::Keep && sent.kind() == Kind::File && has_new_mode {
                _ = self.child.set_mode(path, sent.mode);
            }
            let had_stayed = self.ledger.has_stayed(path);
            let mut entry = Entry::new(origin, Base::Content(sent.checksum));
            entry.mode = Some(sent.mode);
            entry.has_stayed = match verdict {
                Verdict::Present => had_stayed,
                Verdict::Write => stays,
                Verdict::Refresh | Verdict::Keep | Verdict::Conflict => stays || had_stayed,
            };
            entry.claim = match verdict {
                Verdict::Conflict => Claim::Conflict,
                Verdict::Write => Claim::None,
                _ if sent.kind() == Kind::Folder => Claim::None,
                Verdict::Keep if self.child.metadata(path).is_some() => Claim::Changed,
                _ if self.ledger.is_claimed(path) => Claim::Changed,
                // The spec sends a copy of what the child has written.
                _ if stays && self.ledger.is_foreign(path, Some(sent.checksum)) => Claim::Changed,
                _ => Claim::None,
            };
            if verdict == Verdict::Conflict {
                entry.base = old.map_or(Base::Unknown, |old| old.base);
                entry.mode = old.and_then(|old| old.mode);
                if self.place == LedgerPlace::Node {
                    self.place = LedgerPlace::Folder;
                    self.saved = None;
                }
            }
            self.ledger.entries.insert(path.clone(), entry);
        }
    }

    /// Notes that a staying child uses all files, and syncs the small ones that were written for another child.
    pub fn note_stay(&mut self) {
        for (path, entry) in &mut self.ledger.entries {
            if !entry.has_stayed {
                entry.has_stayed = entry.origin != Origin::Small || self.child.sync(path).is_ok();
            }
        }
    }

    /// The journals of an overwritten database would corrupt the fresh copy.
    fn remove_stale_journals(&mut self, path: &Path) -> io::Result<()> {
        for suffix in journals::suffixes_beside(path, &mut self.child) {
            let journal = with_suffix(path, suffix);
            if self.ledger.is_changed(&journal, &mut self.child) {
                self.child.remove(&journal)?;
            }
        }
        Ok(())
    }
}
