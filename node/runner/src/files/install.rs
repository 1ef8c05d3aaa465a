//! Brings a child's own folder in line with the files of its spec. All functions block.
//!
//! The child can change that folder, and the node may run as root. So no symbolic link below `work/` is followed.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path as FilePath, PathBuf};

use pando_protocol::files::ChildFile;
use pando_protocol::spec::ProcessSpec;

use super::conflicts::PlannedPaths;
use super::content::FOLDER;
use super::ledger::{Base, Entry, LEDGER, Origin};
use super::node_lists::NodeLists;
use super::release::{self, Release};
use super::second_versions::{self, SECOND_VERSIONS, SecondVersion};
use super::small_files;
use super::update::{FolderUpdate, LedgerPlace};
use super::writer::{FolderWriter, enter};

pub(super) struct ChildFolder {
    data: PathBuf,
    /// The child's folder relative to `work/`, with a leading slash.
    child: String,
    pub lists: NodeLists,
}

impl ChildFolder {
    pub fn new(data: &FilePath, own_folder: &str) -> Self {
        let child = format!("/{own_folder}");
        Self {
            data: data.into(),
            lists: NodeLists::new(data, &child),
            child,
        }
    }

    /// Whether the packages of a spec are installed, and need not be copied again.
    pub fn has_packages(&self, spec: &ProcessSpec) -> bool {
        let Ok(mut child) = self.writer(false) else {
            return spec.packages.is_empty();
        };
        if !release::is_installed(&spec.packages, &mut child) {
            return false;
        }
        if spec.packages.is_empty() || (self.lists.has_small_files(&spec.files) && self.lists.exist()) {
            return true;
        }
        // A small file that leaves may have covered a file of a package.
        let mut update = FolderUpdate::open(self, child, LedgerPlace::Nowhere);
        let mut dropped = self.earlier_small_files(&update);
        for file in &spec.files {
            dropped.remove(FilePath::new(&file.to));
        }
        dropped.is_empty() || dropped.is_disjoint(&release::earlier_paths(&mut update.child))
    }

    /// Fails if files that the child has made are in the way. `release` is `None` if the packages stay as they are.
    pub fn check(&self, spec: &ProcessSpec, release: Option<&Release>) -> Result<(), String> {
        let planned = PlannedPaths::new(release, &spec.files)?;
        let Ok(mut child) = self.writer(false) else {
            return Ok(());
        };
        if planned.obstacle(&BTreeSet::new(), |_| false, &mut child).is_none() {
            return Ok(());
        }
        let mut update = FolderUpdate::open(self, child, LedgerPlace::Nowhere);
        let mut leaving = self.earlier_small_files(&update);
        leaving.extend(update.ledger.paths_from(Origin::Dropped).cloned());
        if release.is_some() {
            leaving.extend(update.ledger.paths_from(Origin::Package).cloned());
            leaving.append(&mut release::earlier_paths(&mut update.child));
        }
        let may_become_folder = |path: &FilePath| {
            let entry = update.ledger.entries.get(path);
            spec.place.stay && entry.is_some_and(|entry| entry.base != Base::Content(FOLDER))
        };
        let Some((path, obstacle)) = planned.obstacle(&leaving, may_become_folder, &mut update.child) else {
            return Ok(());
        };
        Err(format!(
            "cannot write {path:?} in {}, because {obstacle:?} is in the way: move it elsewhere",
            self.shown()
        ))
    }

    /// Removes what only earlier specs had, and installs the packages if they have changed. Then it installs the small
    /// files, or returns those that the node must fetch first.
    pub fn update(&self, spec: &ProcessSpec, release: Option<&Release>) -> Result<Vec<ChildFile>, String> {
        self.check(spec, release)?;
        let planned = PlannedPaths::new(release, &spec.files)?;
        self.write(spec, release, &planned)
            .map_err(|error| format!("cannot write its files in {}: {error}", self.shown()))
    }

    fn write(
        &self,
        spec: &ProcessSpec,
        release: Option<&Release>,
        planned: &PlannedPaths<'_>,
    ) -> io::Result<Vec<ChildFile>> {
        let mut child = self.writer(true)?;
        let place = if spec.is_transitory() {
            LedgerPlace::Nowhere
        } else if spec.place.stay {
            LedgerPlace::Folder
        } else {
            LedgerPlace::Node
        };
        if place != LedgerPlace::Nowhere && child.metadata(SECOND_VERSIONS.as_ref()).is_some() {
            // The folder may come from another node. A full disk must not prevent the start.
            _ = self.watch_second_versions();
        }
        let is_same_spec = release.is_none() && self.lists.has_small_files(&spec.files);
        if is_same_spec && !spec.place.stay && small_files::are_present(&spec.files, &mut child) {
            return Ok(Vec::new());
        }
        let mut update = self.open(child, place);
        let mut leaving = BTreeSet::from_iter(update.ledger.paths_from(Origin::Small).cloned());
        if let Some(release) = release {
            update.save()?;
            release.announce(&mut update)?;
            leaving.extend(update.ledger.paths_from(Origin::Package).cloned());
        }
        leaving.retain(|path| !planned.writes(path));
        update.drop_paths(&leaving);
        let mut in_the_way = Vec::from_iter(planned.folders_above());
        in_the_way.retain(|path| update.child.metadata(path).is_some_and(|found| !found.is_dir()));
        update.set_aside(&in_the_way)?;
        if let Some(release) = release {
            release.install(spec, &mut update, &self.lists)?;
        }
        let lacking = small_files::install(&self.data, spec, &mut update)?;
        if lacking.is_empty() && place != LedgerPlace::Nowhere {
            self.lists.note_small_files(&spec.files)?;
            if !spec.packages.is_empty() && !self.lists.exist() {
                // The packages have come with the folder from another node, and must be cleared here too.
                _ = self
                    .lists
                    .note_unpacked([FilePath::new(release::LIST)].into_iter(), &mut update.child);
            }
        }
        Ok(lacking)
    }

    /// Gives the folder of a staying child a ledger. Returns whether that still needs [`Self::learn_sent_content`].
    pub fn adopt(&self, spec: &ProcessSpec, is_running: bool) -> io::Result<bool> {
        let Ok(mut child) = self.writer(false) else {
            return Ok(false);
        };
        if !is_running && child.metadata(LEDGER.as_ref()).is_some() {
            return Ok(false);
        }
        let mut update = self.open(child, LedgerPlace::Folder);
        if is_running {
            update.note_stay();
        }
        update.save()?;
        let has_gaps = update.ledger.entries.values().any(Entry::lacks_base_from_package);
        Ok(has_gaps && release::is_installed(&spec.packages, &mut update.child))
    }

    /// Takes from the installed packages what was sent to the paths that the child has changed before it had a ledger.
    pub fn learn_sent_content(&self, spec: &ProcessSpec) -> io::Result<()> {
        let mut update = self.open(self.writer(false)?, LedgerPlace::Folder);
        if !release::is_installed(&spec.packages, &mut update.child) {
            return Ok(());
        }
        let release = Release::open(&self.data, &spec.packages)?;
        for (path, entry) in &mut update.ledger.entries {
            if entry.lacks_base_from_package()
                && let Some(checksum) = release.checksum_of(path)
            {
                entry.base = Base::Content(checksum);
            }
        }
        update.save()
    }

    /// Whether Pando has put files into this folder.
    pub fn has_list(&self) -> bool {
        self.lists.exist()
    }

    /// Removes the files that Pando has put here and the child has not changed, and then the node's lists of them.
    pub fn uninstall(&self) -> io::Result<()> {
        second_versions::remove_from_index(&self.data, &self.child);
        let mut update = self.open(self.writer(false)?, LedgerPlace::Nowhere);
        // Without its own list, the folder counts as empty if the child returns.
        update.child.remove(release::LIST.as_ref())?;
        update.child.sync_names()?;
        update.ledger.heading.clear();
        let sent = [Origin::Small, Origin::Package].map(|origin| update.ledger.paths_from(origin));
        let sent = BTreeSet::from_iter(sent.into_iter().flatten().cloned());
        update.drop_paths(&sent);
        if update.ledger.entries.is_empty() {
            update.child.remove(LEDGER.as_ref())?;
        } else {
            update.save()?;
        }
        self.lists.remove();
        Ok(())
    }

    /// The first files that exist in two versions.
    pub fn second_versions(&self, most: usize) -> Vec<SecondVersion> {
        let Ok(mut child) = self.writer(false) else {
            return Vec::new();
        };
        second_versions::existing(&mut child).take(most).collect()
    }

    pub fn watch_second_versions(&self) -> io::Result<()> {
        second_versions::add_to_index(&self.data, &self.child)
    }

    /// Stops watching the folder, unless a second version is left.
    pub fn forget_second_versions(&self) {
        if self.second_versions(1).is_empty() {
            second_versions::remove_from_index(&self.data, &self.child);
        }
    }

    fn earlier_small_files(&self, update: &FolderUpdate<'_>) -> BTreeSet<PathBuf> {
        let listed = self.lists.small_files().into_keys();
        let unknown = listed.filter(|path| !update.ledger.entries.contains_key(path));
        unknown
            .chain(update.ledger.paths_from(Origin::Small).cloned())
            .collect()
    }

    fn open(&self, child: FolderWriter, place: LedgerPlace) -> FolderUpdate<'_> {
        let mut update = FolderUpdate::open(self, child, place);
        self.lists.complete(&mut update.ledger, &mut update.child);
        update
    }

    fn shown(&self) -> String {
        format!("{}{}", self.data.join("work").display(), self.child)
    }

    fn writer(&self, creates: bool) -> io::Result<FolderWriter> {
        let work = self.data.join("work");
        if creates {
            fs::create_dir_all(&work)?;
        }
        let mut folder = OwnedFd::from(File::open(work)?);
        for part in self.child.split('/').filter(|part| !part.is_empty()) {
            folder = enter(&folder, part.as_ref(), creates)?;
        }
        Ok(FolderWriter::of_child(folder))
    }
}
