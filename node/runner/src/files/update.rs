//! Changes a child's folder together with its [ledger](super::ledger). All functions block.
//!
//! The ledger names a write before it begins, and calls it finished only after a sync. So after a power cut, a torn copy
//! does not pass for the work of a staying child.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use pando_protocol::files::Checksum;

use super::content::{FOLDER, Kind, Sent, checksum_at};
use super::install::ChildFolder;
use super::journals::{self, with_suffix};
use super::ledger::{Base, Entry, LEDGER, Ledger, Origin};
use super::second_versions::{self, KEPT, SENT, SecondVersion};
use super::verdict::{Verdict, Verdicts};
use super::writer::{FolderWriter, at};

/// Where a ledger is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LedgerPlace {
    /// In the folder of a child that stays, or once did.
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
    /// The checksum of the ledger that is stored in that place.
    saved: Option<Checksum>,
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
        let saved = if is_saved {
            Some(Checksum::of(&ledger.encode()))
        } else {
            None
        };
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
        let bytes = self.ledger.encode();
        let checksum = Some(Checksum::of(&bytes));
        if checksum == self.saved {
            return Ok(());
        }
        match self.place {
            LedgerPlace::Folder => {
                self.child.save(LEDGER, &bytes)?;
                self.folder.lists.write_ledger(&[])?;
            }
            LedgerPlace::Node => self.folder.lists.write_ledger(&bytes)?,
            LedgerPlace::Nowhere => {}
        }
        self.saved = checksum;
        Ok(())
    }

    /// Removes these paths, except for what the child has changed.
    pub fn drop_paths(&mut self, leaving: &BTreeSet<PathBuf>) {
        let Self { child, ledger, .. } = self;
        // All paths are judged before the first removal, because a journal is recognized by its database.
        let mut changed = BTreeSet::new();
        for path in leaving {
            let database = journals::database_of(path, child);
            if ledger.is_changed(database.as_ref().unwrap_or(path), child)
                || (database.is_some() && ledger.is_changed(path, child))
            {
                changed.insert(path);
            }
        }
        for path in leaving.iter().rev() {
            let Some(entry) = ledger.entries.get_mut(path) else {
                continue;
            };
            let origin = std::mem::replace(&mut entry.origin, Origin::Dropped);
            if changed.contains(path) {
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

    /// Gives these entries of the child other names.
    pub fn set_aside(&mut self, paths: &[&Path]) -> io::Result<()> {
        for version in self.reserve(paths, KEPT)? {
            self.move_with_journals(&version).map_err(at(&version.path))?;
        }
        Ok(())
    }

    /// Notes the coming writes, and moves what the child has written out of their way.
    pub fn begin(&mut self, origin: Origin, all: &BTreeMap<PathBuf, Sent>, verdicts: &Verdicts<'_>) -> io::Result<()> {
        self.finish_moves()?;
        for (path, verdict) in verdicts {
            if verdict.needs_source() && !verdict.leaves_it_to_the_child() {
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
                entry.origin = origin;
                entry.next = Some(all[*path].checksum);
            }
        }
        self.save()?;
        self.set_aside(&paths_with(Verdict::SetAside, verdicts))?;
        for path in paths_with(Verdict::Write, verdicts) {
            self.remove_stale_journals(path).map_err(at(path))?;
        }
        Ok(())
    }

    /// The names for the sent versions that do not replace those of the child.
    pub fn reserve_offers(&mut self, verdicts: &Verdicts<'_>) -> io::Result<Vec<SecondVersion>> {
        self.reserve(&paths_with(Verdict::Offer, verdicts), SENT)
    }

    /// Notes that the child has got these files. Those of a staying child must be synced by now.
    pub fn finish(&mut self, origin: Origin, all: &BTreeMap<PathBuf, Sent>, verdicts: &Verdicts<'_>, stays: bool) {
        for (path, sent) in all {
            let verdict = verdicts[path.as_path()];
            let old = self.ledger.entries.get(path);
            let has_new_mode = old.and_then(|old| old.mode).is_some_and(|mode| mode != sent.mode);
            if verdict == Verdict::Keep && sent.kind == Kind::File && has_new_mode {
                _ = self.child.set_mode(path, sent.mode);
            }
            let mut entry = Entry::new(origin, Base::Content(sent.checksum));
            entry.mode = Some(sent.mode);
            entry.has_stayed = if verdict == Verdict::Present {
                old.is_some_and(|old| old.has_stayed)
            } else {
                stays
            };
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

    fn reserve(&mut self, paths: &[&Path], word: &str) -> io::Result<Vec<SecondVersion>> {
        if paths.is_empty() {
            return Ok(Vec::new());
        }
        if self.place != LedgerPlace::Nowhere {
            self.folder.watch_second_versions()?;
        }
        second_versions::reserve(paths, word, &mut self.child)
    }

    /// The database goes first, because without its journals it could pass for unchanged.
    fn move_with_journals(&mut self, SecondVersion { path, beside }: &SecondVersion) -> io::Result<()> {
        let suffixes = journals::suffixes_beside(path, &mut self.child);
        self.child.remove_bytecode_of(path)?;
        for suffix in [""].into_iter().chain(suffixes) {
            self.child
                .rename(&with_suffix(path, suffix), &with_suffix(beside, suffix))?;
        }
        Ok(())
    }

    /// Lets the journals follow a database that an interrupted update has moved without them.
    fn finish_moves(&mut self) -> io::Result<()> {
        let versions = Vec::from_iter(second_versions::existing(&mut self.child));
        for version in versions.iter().rev().filter(|version| version.is_of_child()) {
            let is_unfinished = self
                .ledger
                .entries
                .get(&version.path)
                .is_some_and(|entry| entry.next.is_some());
            if is_unfinished && self.child.metadata(&version.path).is_none() {
                for suffix in journals::SUFFIXES {
                    let [from, to] = [&version.path, &version.beside].map(|path| with_suffix(path, suffix));
                    if self.child.metadata(&to).is_none() {
                        self.child.rename(&from, &to)?;
                    }
                }
            }
        }
        Ok(())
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

fn paths_with<'s>(wanted: Verdict, verdicts: &Verdicts<'s>) -> Vec<&'s Path> {
    verdicts
        .iter()
        .filter(|(_, verdict)| **verdict == wanted)
        .map(|(path, _)| *path)
        .collect()
}
