//! Finds the paths of a spec that cannot be written, before anything is changed. All functions block.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::path::{Path, PathBuf};

use pando_node_guard::ownership::is_folder;
use pando_protocol::files::ChildFile;

use super::release::Release;
use super::writer::{BYTECODE, FolderWriter, MAX_DEPTH};

/// The paths that an update writes.
pub(super) struct PlannedPaths<'p> {
    by_path: HashMap<&'p Path, Planned>,
    in_order: Vec<(&'p Path, Planned)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Planned {
    /// A file or a link. It cannot replace a folder with files of the child.
    File,
    /// A folder of a package. It takes the place of a file or a link that the child has not changed.
    Folder,
    /// A folder that only leads to other paths. It replaces nothing that the child has made.
    Above,
}

impl<'p> PlannedPaths<'p> {
    /// Fails if the entries of the spec contradict each other.
    pub fn new(release: Option<&'p Release>, files: &'p [ChildFile]) -> Result<Self, String> {
        let small = files.iter().map(|file| (Path::new(&file.to), false));
        let all = release.into_iter().flat_map(Release::paths).chain(small);
        let count = release.map_or(0, |release| release.paths().len()) + files.len();
        let mut by_path = HashMap::with_capacity(count);
        let mut in_order = Vec::with_capacity(count);
        for (path, is_folder) in all {
            let own = (path, if is_folder { Planned::Folder } else { Planned::File });
            let above = path.ancestors().skip(1).map(|folder| (folder, Planned::Above));
            for (path, planned) in [own].into_iter().chain(above) {
                match by_path.entry(path) {
                    Entry::Vacant(new) => in_order.push((path, *new.insert(planned))),
                    Entry::Occupied(known) if (*known.get() == Planned::File) == (planned == Planned::File) => break,
                    Entry::Occupied(_) => {
                        return Err(format!(
                            "cannot make {path:?} both a folder and a file or link: give an entry of files another `to`"
                        ));
                    }
                }
            }
        }
        in_order.sort_by_key(|(path, _)| *path);
        Ok(Self { by_path, in_order })
    }

    /// Whether the spec has an entry at this path.
    pub fn writes(&self, path: &Path) -> bool {
        self.by_path.get(path).is_some_and(|planned| *planned != Planned::Above)
    }

    /// A planned path that cannot be written, and the entry of the child that is in its way. `may_become_folder` names
    /// the files that the child may replace with a folder.
    pub fn obstacle(
        &self,
        is_leaving: EntryTest<'_>,
        blocks_folder: EntryTest<'_>,
        may_become_folder: impl Fn(&Path) -> bool,
        child: &mut FolderWriter,
    ) -> Option<(&'p Path, PathBuf)> {
        self.in_order
            .iter()
            .find_map(|(path, planned)| match (planned, is_folder(&child.stat(path)?)) {
                (Planned::File, true) if may_become_folder(path) => None,
                (Planned::File, true) | (Planned::Above, false) => {
                    Some((*path, staying_file(path, is_leaving, child)?))
                }
                (Planned::Folder, false) if blocks_folder(path, child) => Some((*path, path.into())),
                _ => None,
            })
    }
}

/// A question about a file or a link in the folder of a child.
pub(super) type EntryTest<'t> = &'t dyn Fn(&Path, &mut FolderWriter) -> bool;

/// An entry at or below `path` that an update must not remove.
pub(super) fn staying_file(path: &Path, is_leaving: EntryTest<'_>, child: &mut FolderWriter) -> Option<PathBuf> {
    if !child.metadata(path)?.is_dir() {
        return (!is_leaving(path, child)).then(|| path.into());
    }
    match child.names_in(path) {
        Ok(_) if path.ends_with(BYTECODE) => None,
        Ok(names) if path.iter().count() < MAX_DEPTH => names
            .iter()
            .find_map(|name| staying_file(&path.join(name), is_leaving, child)),
        _ => Some(path.into()),
    }
}
