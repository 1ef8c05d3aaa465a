//! Replaces the content of a child's earlier packages with that of its new ones. All functions block.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File, FileType};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pando_node_guard::container::CONTENT_FOLDER;
use pando_node_host::disk::room;
use pando_protocol::files::Checksum;
use pando_protocol::package::Package;

use super::durability::sync_content;
use super::unpacked::{hold, identity, unpacked_folder};
use super::writer::{FolderWriter, below};

/// The name of a file in each child's folder that records which archives are installed there. It holds a checksum that
/// identifies the archives, followed by all paths that came from them.
pub(super) const LIST: &str = ".pando-packages";
/// The most bytes that are read of [`LIST`], because the child can change that file.
const MAX_LIST: u64 = 256 << 20;
/// Quick updates can move a file's time this far into the future. A later time comes from a wrong clock.
const MAX_LEAD: Duration = Duration::from_secs(60);

/// The unpacked content of all packages of one spec.
pub(super) struct Release {
    /// The source of each path in the child's folder. If two packages have a path, the later one counts.
    entries: BTreeMap<PathBuf, (PathBuf, FileType)>,
    heading: String,
    /// A lock for each package, which keeps it from being evicted.
    held: Vec<File>,
}

impl Release {
    /// Lists packages that this node has unpacked.
    pub fn open(data: &Path, packages: &[Package]) -> io::Result<Self> {
        let mut release = Self {
            entries: BTreeMap::new(),
            heading: heading(packages),
            held: Vec::new(),
        };
        for package in packages {
            let folder = unpacked_folder(data, package);
            release.held.push(hold(&folder)?);
            let content = folder.join(CONTENT_FOLDER);
            release.add(content.metadata()?.file_type(), content, package.to.clone().into())?;
        }
        Ok(release)
    }

    fn add(&mut self, kind: FileType, from: PathBuf, to: PathBuf) -> io::Result<()> {
        if kind.is_dir() {
            for entry in fs::read_dir(&from)? {
                let entry = entry?;
                self.add(entry.file_type()?, entry.path(), to.join(entry.file_name()))?;
            }
        }
        if to.file_name().is_some() && !to.starts_with(LIST) {
            self.entries.insert(to, (from, kind));
        }
        Ok(())
    }

    /// Each path, and whether it is a folder. A folder comes before its content.
    pub fn paths(&self) -> impl Iterator<Item = (&Path, bool)> {
        self.entries
            .iter()
            .map(|(path, (_, kind))| (path.as_path(), kind.is_dir()))
    }

    /// Copies the content into the folder of a child, and removes the files that only earlier packages had.
    pub fn install(&self, child: &mut FolderWriter) -> io::Result<()> {
        let earlier = earlier_paths(child);
        // From here on no release counts as installed, so the next start repeats an interrupted update.
        let list = self.begin_list(earlier.iter(), child)?;
        if !earlier.is_empty() {
            list.sync_all()?;
            child.sync_names()?;
        }
        for old in earlier.iter().rev().filter(|old| !self.entries.contains_key(*old)) {
            child.remove_bytecode_beside(old).map_err(at(old))?;
            // This fails for a folder into which the child has put its own files, so such a folder stays.
            _ = child.remove(old);
        }
        let list = self.begin_list(self.entries.keys(), child)?;
        // All stale bytecode goes before the first copy, because the packages may bring their own.
        let mut unchanged = BTreeSet::new();
        for (path, (from, kind)) in self.entries.iter().filter(|(_, (_, kind))| !kind.is_dir()) {
            if is_unchanged(from, *kind, path, child).unwrap_or(false) {
                unchanged.insert(path);
            } else {
                child
                    .remove_bytecode_beside(path)
                    .and_then(|()| child.remove_hollow_folder(path))
                    .map_err(at(path))?;
            }
        }
        for (path, (from, _)) in &self.entries {
            copy(from, path, unchanged.contains(path), child).map_err(at(path))?;
        }
        if self.held.is_empty() {
            return child.remove(LIST.as_ref());
        }
        // The heading says that the files are complete, so it must reach the disk after them.
        sync_content(&list)?;
        list.write_all_at(self.heading.as_bytes(), 0)?;
        list.sync_data()
    }

    /// Writes [`LIST`] with dashes in place of its checksum.
    fn begin_list<'p>(&self, paths: impl Iterator<Item = &'p PathBuf>, child: &mut FolderWriter) -> io::Result<File> {
        let mut list = child.file(LIST.as_ref())?;
        let names = paths.flat_map(|path| path.as_os_str().as_bytes().iter().copied().chain([0]));
        list.write_all(&Vec::from_iter(
            "-".repeat(self.heading.len() - 1).bytes().chain([0]).chain(names),
        ))?;
        Ok(list)
    }
}

/// Whether exactly these packages are already installed in the folder of a child.
pub(super) fn is_installed(packages: &[Package], child: &mut FolderWriter) -> bool {
    let heading = heading(packages);
    match child.read(LIST.as_ref()) {
        Ok(list) => io::read_to_string(list.take(heading.len() as u64)).is_ok_and(|found| found == heading),
        Err(_) => packages.is_empty(),
    }
}

/// The paths in a child's folder that came from packages.
pub(super) fn earlier_paths(child: &mut FolderWriter) -> BTreeSet<PathBuf> {
    child.read(LIST.as_ref()).map(installed_paths).unwrap_or_default()
}

/// Reads the paths in a file `.pando-packages`. Each returned path is relative, and has no `..`.
pub fn installed_paths(list: impl Read) -> BTreeSet<PathBuf> {
    let names = BufReader::new(list.take(MAX_LIST))
        .split(0)
        .skip(1)
        .map_while(Result::ok);
    names
        .filter_map(|name| below(OsStr::from_bytes(&name).as_ref()).ok())
        .collect()
}

/// The time for a file that replaces one of the time `old`. Many caches compare only whole seconds.
pub(super) fn time_after(old: SystemTime) -> SystemTime {
    let now = SystemTime::now();
    if old < now + MAX_LEAD {
        now.max(old + Duration::from_secs(1))
    } else {
        now
    }
}

/// The hashed text is a stored format. If it changed, an upgrade would restore all packages.
fn heading(packages: &[Package]) -> String {
    let named: String = packages
        .iter()
        .map(|one| format!("Some(\"{}\"){}\0", identity(one), one.to))
        .collect();
    format!("{}\0", Checksum::of(named.as_bytes()))
}

fn is_unchanged(from: &Path, kind: FileType, path: &Path, child: &mut FolderWriter) -> io::Result<bool> {
    if kind.is_symlink() {
        return Ok(child.target_of(path) == Some(from.read_link()?));
    }
    let Some(found) = child.metadata(path).filter(fs::Metadata::is_file) else {
        return Ok(false);
    };
    if found.len() != from.metadata()?.len() {
        return Ok(false);
    }
    let mut old = child.read(path)?;
    let mut new = File::open(from)?;
    let [mut old_block, mut new_block] = [[0; 32 << 10]; 2];
    loop {
        let length = new.read(&mut new_block)?;
        old.read_exact(&mut old_block[..length])?;
        if length == 0 || old_block[..length] != new_block[..length] {
            return Ok(length == 0);
        }
    }
}

fn copy(from: &Path, to: &Path, is_unchanged: bool, child: &mut FolderWriter) -> io::Result<()> {
    let metadata = from.symlink_metadata()?;
    if metadata.is_symlink() {
        return child.link(to, &from.read_link()?);
    }
    if metadata.is_dir() {
        return child.folder(to)?.set_permissions(metadata.permissions());
    }
    // A reproducible build gives all releases the same time.
    let time = match child.metadata(to) {
        Some(old) if is_unchanged => old.modified()?,
        Some(old) => time_after(old.modified()?),
        None => metadata.modified()?,
    };
    let mut target = child.file(to)?;
    room::ensure(&target, metadata.len())?;
    // `io::copy` lets the kernel do the copy, which shares the blocks if the file system supports that.
    io::copy(&mut File::open(from)?, &mut target)?;
    target.set_modified(time)?;
    target.set_permissions(metadata.permissions())
}

fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::other(format!("{path:?}: {error}"))
}
