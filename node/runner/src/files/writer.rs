//! Writes files, folders and links below one folder, and never outside it. All functions block.
//!
//! File names come from untrusted archives, and a child can change its own folder at any time. So the writer follows no
//! symbolic link, and replaces an existing file instead of writing into it.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Component, Path, PathBuf};

use pando_node_guard::ownership::no_folder;
use pando_node_host::disk::room;
use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, Stat, chownat, fstat, fsync, linkat, mkdirat, mknodat, openat, renameat, statat,
    symlinkat, unlinkat,
};
use rustix::io::Errno;
use rustix::process::{Gid, Uid};

const FOLDER: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// The temporary name of a file while it is being written.
pub(super) const PARTIAL: &str = ".pando-partial";
/// The folder in which Python keeps the bytecode of the files beside it.
pub(super) const BYTECODE: &str = "__pycache__";
/// The most components in the path of an archive entry. Deleting a folder later takes one open file descriptor for each
/// level.
pub(super) const MAX_DEPTH: usize = 100;

/// Writes entries below one folder. All paths must come from [`below`].
pub(super) struct FolderWriter {
    root: File,
    /// The folders on the way to the one that was opened last, with their names. Most entries are near the previous one.
    last: Vec<(OsString, File)>,
    /// The path of that folder. It is `None` if the folder could not be opened.
    last_path: Option<OsString>,
    /// Whether a file may replace a folder that is not empty. It may not in the folder of a child.
    replaces_folders: bool,
    /// The last folder that was removed with its content.
    pub lost_folder: Option<PathBuf>,
}

/// Turns a name from an archive into a relative path. A leading slash is dropped, as tar does.
pub(super) fn below(name: &Path) -> io::Result<PathBuf> {
    if is_below(name) {
        return Ok(name.into());
    }
    if name.components().any(|part| part == Component::ParentDir) {
        return Err(io::Error::other("its path leaves the folder through .."));
    }
    if name.components().count() > MAX_DEPTH {
        return Err(io::Error::other(format!("its path has more than {MAX_DEPTH} parts")));
    }
    Ok(name
        .components()
        .filter(|part| matches!(part, Component::Normal(_)))
        .collect())
}

/// Whether [`below`] leaves this name as it is, and it is not that of the top folder.
pub(super) fn is_below(name: &Path) -> bool {
    let parts = name.as_os_str().as_bytes().split(|byte| *byte == b'/');
    (parts.enumerate()).all(|(depth, part)| depth < MAX_DEPTH && !matches!(part, b"" | b"." | b".."))
}

impl FolderWriter {
    /// Creates a folder that only the node uses.
    pub fn create(root: &Path) -> io::Result<Self> {
        fs::create_dir_all(root)?;
        Ok(Self {
            root: File::open(root)?,
            last: Vec::new(),
            last_path: None,
            replaces_folders: true,
            lost_folder: None,
        })
    }

    /// Writes into the own folder of a child.
    pub fn of_child(root: File) -> Self {
        Self {
            root,
            last: Vec::new(),
            last_path: None,
            replaces_folders: false,
            lost_folder: None,
        }
    }

    /// Makes the entries that were added to the top folder or removed from it survive a power cut.
    pub fn sync_names(&self) -> io::Result<()> {
        self.root.sync_all()
    }

    /// Makes a folder unless it is there, and opens it.
    pub fn folder(&mut self, path: &Path) -> io::Result<File> {
        room::ensure(&self.root, 0)?;
        let (above, name) = self.parent(path, true)?;
        if let Ok(folder) = openat(above, name, FOLDER, Mode::empty()) {
            return Ok(folder.into());
        }
        _ = unlinkat(above, name, AtFlags::empty());
        mkdirat(above, name, Mode::from_raw_mode(0o755))?;
        Ok(openat(above, name, FOLDER, Mode::empty())?.into())
    }

    /// Makes a new, empty file that only its owner can read.
    pub fn file(&mut self, path: &Path) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        self.replace(path, |above, name| openat(above, name, flags, Mode::RUSR | Mode::WUSR))
            .map(File::from)
    }

    /// Replaces a file at once with the one that `fill` writes.
    pub fn swap_in(&mut self, path: &Path, syncs: bool, fill: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
        let (above, name) = self.parent(path, true)?;
        let remove_partial = || _ = unlinkat(above, PARTIAL, AtFlags::empty());
        remove_partial();
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let target = File::from(openat(above, PARTIAL, flags, Mode::RUSR | Mode::WUSR)?);
        // Give the file to the owner of the folder. A child with its own user may be running, and must be able to
        // read a reloaded file.
        let owner = fstat(above)?;
        _ = fchown(&target, Some(owner.st_uid), Some(owner.st_gid));
        let swap = || {
            fill(&target)?;
            if syncs {
                target.sync_all()?;
            }
            renameat(above, PARTIAL, above, name)?;
            if syncs {
                fsync(above)?;
            }
            Ok(())
        };
        swap().inspect_err(|_| remove_partial())
    }

    /// Replaces a list in the top folder, so that it survives a power cut.
    pub fn save(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        self.swap_in(name.as_ref(), true, |mut file| file.write_all(content))
    }

    /// Makes a file and its name survive a power cut.
    pub fn sync(&mut self, path: &Path) -> io::Result<()> {
        self.read(path)?.sync_all()?;
        Ok(fsync(self.parent(path, false)?.0)?)
    }

    /// Changes the mode of a regular file. It skips one with several hard links, which may belong to another user.
    pub fn set_mode(&mut self, path: &Path, mode: u32) -> io::Result<()> {
        let file = self.read(path)?;
        let found = file.metadata()?;
        if found.is_file() && found.nlink() == 1 {
            file.set_permissions(fs::Permissions::from_mode(mode))?;
        }
        Ok(())
    }

    /// Makes a named pipe, and opens it.
    pub fn pipe(&mut self, path: &Path) -> io::Result<File> {
        self.replace(path, |above, name| mknodat(above, name, FileType::Fifo, Mode::RUSR, 0))?;
        self.read(path)
    }

    /// Describes an entry, if it can be reached without a symbolic link.
    pub fn metadata(&mut self, path: &Path) -> Option<fs::Metadata> {
        let (above, name) = self.parent(path, false).ok()?;
        pinned(above).join(name).symlink_metadata().ok()
    }

    /// Works like [`Self::metadata`] in a fraction of the time, for a look at all files of a package.
    pub fn stat(&mut self, path: &Path) -> Option<Stat> {
        let (above, name) = self.parent(path, false).ok()?;
        statat(above, name, AtFlags::SYMLINK_NOFOLLOW).ok()
    }

    /// The target of an entry, if it is a symbolic link.
    pub fn target_of(&mut self, path: &Path) -> Option<PathBuf> {
        let (above, name) = self.parent(path, false).ok()?;
        pinned(above).join(name).read_link().ok()
    }

    /// Whether the folder of a path exists, and can be reached without a symbolic link.
    pub fn has_folder_of(&mut self, path: &Path) -> bool {
        self.parent(path, false).is_ok()
    }

    /// Opens a file for reading.
    pub fn read(&mut self, path: &Path) -> io::Result<File> {
        let (above, name) = self.parent(path, false)?;
        Ok(openat(
            above,
            name,
            OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC,
            Mode::empty(),
        )?
        .into())
    }

    /// Makes a symbolic link. It may point anywhere, because nothing is written through it.
    pub fn link(&mut self, path: &Path, target: &Path) -> io::Result<()> {
        self.replace(path, |above, name| symlinkat(target, above, name))
    }

    /// Creates a hard link to a file below the folder.
    pub fn hard_link(&mut self, path: &Path, first: &Path) -> io::Result<()> {
        // If tar is given a file twice, it stores a link from the file to itself.
        if path == first && self.metadata(path).is_some() {
            return Ok(());
        }
        let (source, source_name) = self.parent(first, false)?;
        let source = source.try_clone()?;
        self.replace(path, |above, name| {
            linkat(&source, source_name, above, name, AtFlags::empty())
        })
    }

    /// Changes the owner of an entry.
    pub fn set_owner(&mut self, path: &Path, uid: Uid, gid: Gid) -> io::Result<()> {
        let (above, name) = self.parent(path, false)?;
        Ok(chownat(above, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// The names in a folder, which is made if it is missing.
    pub fn names_in(&mut self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        self.open(folder, true)?;
        self.existing_names_in(folder)
    }

    /// The names in a folder.
    pub fn existing_names_in(&mut self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        let pinned = pinned(self.open(folder, false)?);
        fs::read_dir(pinned)?
            .map(|entry| Ok(entry?.file_name().into()))
            .collect()
    }

    /// Removes an entry if it is there.
    pub fn remove(&mut self, path: &Path) -> io::Result<()> {
        let replaces_folders = self.replaces_folders;
        let mut had_content = false;
        let removed =
            self.parent(path, false)
                .and_then(|(above, name)| match unlinkat(above, name, AtFlags::empty()) {
                    Err(Errno::ISDIR) => match unlinkat(above, name, AtFlags::REMOVEDIR) {
                        Err(Errno::NOTEMPTY | Errno::EXIST) if replaces_folders => {
                            had_content = true;
                            fs::remove_dir_all(pinned(above).join(name))
                        }
                        other => Ok(other?),
                    },
                    other => Ok(other?),
                });
        if had_content {
            self.lost_folder = Some(path.into());
        }
        removed.or_else(|error| {
            if error.kind() == io::ErrorKind::NotFound {
                Ok(())
            } else {
                Err(error)
            }
        })
    }

    /// Removes Python's bytecode beside a file. Python compares only the size and the second of a source file, and for
    /// some bytecode nothing at all.
    pub fn remove_bytecode_beside(&mut self, path: &Path) -> io::Result<()> {
        if self
            .metadata(&path.with_file_name(BYTECODE))
            .is_some_and(|found| found.is_dir())
        {
            fs::remove_dir_all(pinned(self.parent(path, false)?.0).join(BYTECODE))?;
        }
        Ok(())
    }

    /// Removes the bytecode beside a file of Python. Other files leave it alone, because it may belong to a package that
    /// stays.
    pub fn remove_bytecode_of(&mut self, path: &Path) -> io::Result<()> {
        if is_python(path) {
            self.remove_bytecode_beside(path)?;
        }
        Ok(())
    }

    /// Removes Python's bytecode in a folder.
    pub fn remove_bytecode_in(&mut self, folder: &Path) -> io::Result<()> {
        self.remove_bytecode_beside(&folder.join(BYTECODE))
    }

    /// Removes the folders above a path for as long as they are empty.
    pub fn remove_empty_folders_above(&mut self, path: &Path) {
        for folder in path.ancestors().skip(1) {
            let Ok((above, name)) = self.parent(folder, false) else {
                return;
            };
            if unlinkat(above, name, AtFlags::REMOVEDIR).is_err() {
                return;
            }
        }
    }

    /// Makes way for a file, by removing a folder that holds only bytecode and other such folders.
    pub fn remove_hollow_folder(&mut self, path: &Path) -> io::Result<()> {
        if !self.metadata(path).is_some_and(|found| found.is_dir()) {
            return Ok(());
        }
        self.remove_bytecode_in(path)?;
        for name in self.names_in(path)? {
            self.remove_hollow_folder(&below(&path.join(name))?)?;
        }
        self.remove(path)
    }

    fn replace<T>(&mut self, path: &Path, make: impl Fn(&File, &OsStr) -> Result<T, Errno>) -> io::Result<T> {
        // Each entry takes an inode, even if it is empty.
        room::ensure(&self.root, 0)?;
        let (above, name) = self.parent(path, true)?;
        match make(above, name) {
            Err(Errno::EXIST) => self.remove(path)?,
            made => return Ok(made?),
        }
        let (above, name) = self.parent(path, true)?;
        Ok(make(above, name)?)
    }

    /// Opens the folder that holds `path`, and also returns the last part of `path`.
    fn parent<'p>(&mut self, path: &'p Path, creates: bool) -> io::Result<(&File, &'p OsStr)> {
        let mut parts = path.components();
        let Some(Component::Normal(name)) = parts.next_back() else {
            return Err(io::Error::other("it has no name"));
        };
        Ok((self.open(parts.as_path(), creates)?, name))
    }

    fn open(&mut self, folder: &Path, creates: bool) -> io::Result<&File> {
        if self.last_path.as_deref() == Some(folder.as_os_str()) {
            return Ok(self.innermost());
        }
        self.last_path = None;
        let shared = self
            .last
            .iter()
            .zip(folder)
            .take_while(|((known, _), part)| known == part);
        self.last.truncate(shared.count());
        for part in folder.iter().skip(self.last.len()) {
            let next = enter(self.innermost(), part, creates)?;
            self.last.push((part.into(), next));
        }
        self.last_path = Some(folder.into());
        Ok(self.innermost())
    }

    fn innermost(&self) -> &File {
        self.last.last().map_or(&self.root, |(_, folder)| folder)
    }
}

/// Opens the folder `name` in `above`.
pub(super) fn enter(above: &File, name: &OsStr, creates: bool) -> io::Result<File> {
    match openat(above, name, FOLDER, Mode::empty()) {
        Err(Errno::NOENT) if creates => match mkdirat(above, name, Mode::from_raw_mode(0o755)) {
            Ok(()) | Err(Errno::EXIST) => enter(above, name, false),
            Err(error) => Err(error.into()),
        },
        Err(Errno::NOTDIR | Errno::LOOP) => Err(no_folder(name)),
        opened => Ok(opened?.into()),
    }
}

pub(super) fn is_python(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == "py")
}

/// Adds a path to an error.
pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{path:?}: {error}"))
}

/// A path that refers to this open folder, even if the folder is renamed or replaced.
fn pinned(folder: &File) -> PathBuf {
    format!("/proc/self/fd/{}", folder.as_raw_fd()).into()
}
