//! Writes files, folders and links below one folder, and never outside it. All functions block.
//!
//! File names come from untrusted archives, and a child can change its own folder at any time. So the writer follows no
//! symbolic link, and replaces an existing file instead of writing into it.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use pando_node_host::disk::room;
use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, chownat, linkat, mkdirat, mknodat, openat, statat, symlinkat, unlinkat,
};
use rustix::io::Errno;
use rustix::process::{Gid, Uid};

const FOLDER: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// The folder in which Python keeps the bytecode of the files beside it.
pub(super) const BYTECODE: &str = "__pycache__";
/// The most components in the path of an archive entry. Deleting a folder later takes one open file descriptor for each
/// level.
pub(super) const MAX_DEPTH: usize = 100;

/// Writes entries below one folder. All paths must come from [`below`].
pub(super) struct FolderWriter {
    root: File,
    /// The folder that was opened last. Most entries are in the same folder as the previous entry.
    last: Option<(PathBuf, OwnedFd)>,
    /// Whether a file may replace a folder that is not empty. It may not in the folder of a child.
    replaces_folders: bool,
    /// The last folder that was removed with its content.
    pub lost_folder: Option<PathBuf>,
}

/// Turns a name from an archive into a relative path. A leading slash is dropped, as tar does.
pub(super) fn below(name: &Path) -> io::Result<PathBuf> {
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

impl FolderWriter {
    /// Creates a folder that only the node uses.
    pub fn create(root: &Path) -> io::Result<Self> {
        fs::create_dir_all(root)?;
        Ok(Self {
            root: File::open(root)?,
            last: None,
            replaces_folders: true,
            lost_folder: None,
        })
    }

    /// Writes into the own folder of a child.
    pub fn of_child(root: OwnedFd) -> Self {
        Self {
            root: root.into(),
            last: None,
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

    /// A text without spaces that changes if somebody replaces an entry or writes to it. For a folder, it does not depend
    /// on the content.
    pub fn fingerprint(&mut self, path: &Path) -> io::Result<String> {
        let (above, name) = self.parent(path, false)?;
        let found = statat(above, name, AtFlags::SYMLINK_NOFOLLOW)?;
        if FileType::from_raw_mode(found.st_mode) == FileType::Directory {
            return Ok(found.st_ino.to_string());
        }
        Ok(format!(
            "{}:{}:{}.{}",
            found.st_ino, found.st_size, found.st_mtime, found.st_mtime_nsec
        ))
    }

    /// The names in a folder.
    pub fn names_in(&mut self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        let pinned = pinned(self.open(folder, true)?);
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

    /// Makes way for a file, by removing a folder that holds only bytecode and other such folders.
    pub fn remove_hollow_folder(&mut self, path: &Path) -> io::Result<()> {
        if !self.metadata(path).is_some_and(|found| found.is_dir()) {
            return Ok(());
        }
        self.remove_bytecode_beside(&path.join(BYTECODE))?;
        for name in self.names_in(path)? {
            self.remove_hollow_folder(&below(&path.join(name))?)?;
        }
        self.remove(path)
    }

    fn replace<T>(&mut self, path: &Path, make: impl Fn(&OwnedFd, &OsStr) -> Result<T, Errno>) -> io::Result<T> {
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
    fn parent<'p>(&mut self, path: &'p Path, creates: bool) -> io::Result<(&OwnedFd, &'p OsStr)> {
        let (above, name) = path
            .parent()
            .zip(path.file_name())
            .ok_or_else(|| io::Error::other("it has no name"))?;
        Ok((self.open(above, creates)?, name))
    }

    fn open(&mut self, folder: &Path, creates: bool) -> io::Result<&OwnedFd> {
        let opened = match self.last.take().filter(|(known, _)| known == folder) {
            Some(known) => known,
            None => (
                folder.into(),
                folder
                    .iter()
                    .try_fold(OwnedFd::from(self.root.try_clone()?), |above, part| {
                        enter(&above, part, creates)
                    })?,
            ),
        };
        Ok(&self.last.insert(opened).1)
    }
}

/// Opens the folder `name` in `above`.
pub(super) fn enter(above: &OwnedFd, name: &OsStr, creates: bool) -> io::Result<OwnedFd> {
    match openat(above, name, FOLDER, Mode::empty()) {
        Err(Errno::NOENT) if creates => match mkdirat(above, name, Mode::from_raw_mode(0o755)) {
            Ok(()) | Err(Errno::EXIST) => enter(above, name, false),
            Err(error) => Err(error.into()),
        },
        Err(Errno::NOTDIR | Errno::LOOP) => Err(io::Error::other(format!(
            "{name:?} is a file or a symbolic link: remove it"
        ))),
        opened => Ok(opened?),
    }
}

/// A path that refers to this open folder, even if the folder is renamed or replaced.
fn pinned(folder: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", folder.as_raw_fd()).into()
}
