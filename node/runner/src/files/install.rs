//! Copies files into a child's own folder. All functions block.
//!
//! The child can change that folder, and the node may run as root. So no symbolic link below `work/` is followed, and a
//! file is replaced by a rename instead of being written in place.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path as FilePath, PathBuf};

use pando_protocol::files::{Checksum, ChildFile};
use rustix::fs::{AtFlags, Mode, OFlags, fstat, openat, renameat, unlinkat};

use super::folder::{FileFolder, SparingWriter, copy_checked};
use super::writer::{FolderWriter, below, enter};

/// The temporary name of a file while it is being written.
const PARTIAL: &str = ".pando-partial";
/// The flags for opening a file in a child's folder. They follow no link, and do not block if the child has replaced
/// the file with a pipe.
const CAREFUL: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC).union(OFlags::NONBLOCK);

pub(super) struct ChildFolder {
    work: PathBuf,
    /// The child's folder relative to `work`, with a leading slash.
    child: String,
    /// The folder that holds one text file for each child, which lists the files that were last installed for it.
    lists: PathBuf,
}

impl ChildFolder {
    pub fn new(data: &FilePath, own_folder: &str) -> Self {
        Self { work: data.join("work"), child: format!("/{own_folder}"), lists: data.join("files/installed") }
    }

    /// Removes the files that only the previous spec had.
    pub fn update_list(&self, files: &[ChildFile]) -> Result<(), String> {
        let list = self.list();
        let old = fs::read_to_string(&list).unwrap_or_default();
        let new: String = files.iter().map(|file| format!("{} {}\n", file.checksum, file.to)).collect();
        if old != new {
            for (checksum, path) in old.lines().filter_map(|line| line.split_once(' ')) {
                // A file that the child has changed counts as the child's data, and is not removed.
                let is_unchanged = || checksum.parse().is_ok_and(|checksum| self.mode_of(path, checksum).is_some());
                if files.iter().all(|file| file.to != path) && is_unchanged() {
                    _ = self.remove(path, AtFlags::empty());
                }
            }
            let written = match files {
                [] => fs::remove_file(&list),
                _ => fs::create_dir_all(&self.lists).and_then(|()| fs::write(&list, new)),
            };
            written.map_err(|error| format!("cannot write to {}: {error}", self.lists.display()))?;
        }
        Ok(())
    }

    /// Records what was copied from archives, so that [`Self::uninstall`] can tell it from what the child writes. The
    /// record has a fingerprint, a space, a path and a zero byte for each entry.
    pub fn note_unpacked(&self, paths: &[PathBuf], child: &mut FolderWriter) -> io::Result<()> {
        let mut record = Vec::new();
        for path in paths {
            if let Ok(fingerprint) = child.fingerprint(path) {
                record.extend([fingerprint.as_bytes(), b" ", path.as_os_str().as_bytes(), b"\0"].concat());
            }
        }
        fs::create_dir_all(&self.lists)?;
        fs::write(self.unpacked_list(), record)
    }

    /// Whether Pando has put files into this folder.
    pub fn has_list(&self) -> bool {
        self.list().exists() || self.unpacked_list().exists()
    }

    /// Removes the files that Pando has put here and the child has not changed, and then the lists of them.
    pub fn uninstall(&self) -> io::Result<()> {
        let record = fs::read(self.unpacked_list()).unwrap_or_default();
        let mut child = FolderWriter::of_child(self.parent("", false)?.0);
        // Without its own list, the folder counts as empty if the child returns.
        child.remove(super::unpacked::LIST.as_ref())?;
        self.update_list(&[]).map_err(io::Error::other)?;
        for entry in record.rsplit(|byte| *byte == 0) {
            let Some(space) = entry.iter().position(|byte| *byte == b' ') else { continue };
            let path = below(OsStr::from_bytes(&entry[space + 1..]).as_ref())?;
            if child.fingerprint(&path).is_ok_and(|now| now.as_bytes() == &entry[..space]) {
                // This fails for a folder that holds files of the child.
                _ = child.remove(&path);
            }
        }
        _ = fs::remove_file(self.list());
        _ = fs::remove_file(self.unpacked_list());
        Ok(())
    }

    fn list(&self) -> PathBuf {
        self.lists.join(Checksum::of(self.child.as_bytes()).to_string())
    }

    fn unpacked_list(&self) -> PathBuf {
        self.list().with_extension("unpacked")
    }

    /// The files that are missing or differ.
    pub fn missing(&self, files: &[ChildFile]) -> Vec<ChildFile> {
        files.iter().filter(|file| self.mode_of(&file.to, file.checksum) != Some(file.mode)).cloned().collect()
    }

    pub fn copy(&self, file: &ChildFile, from: &FileFolder) -> Result<(), String> {
        let copied = self.parent(&file.to, true).and_then(|(folder, name)| {
            let remove_partial = || _ = unlinkat(&folder, PARTIAL, AtFlags::empty());
            remove_partial();
            let flags = CAREFUL | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
            let target = File::from(openat(&folder, PARTIAL, flags, Mode::RUSR | Mode::WUSR)?);
            // Give the file to the owner of the folder. A child with its own user may be running, and must be able to
            // read a reloaded file.
            let owner = fstat(&folder)?;
            _ = fchown(&target, Some(owner.st_uid), Some(owner.st_gid));
            from.copy_to(file.checksum, &mut SparingWriter(&target))
                .and_then(|()| target.set_permissions(Permissions::from_mode(file.mode)))
                .and_then(|()| Ok(renameat(&folder, PARTIAL, &folder, name)?))
                .inspect_err(|_| remove_partial())
        });
        copied.map_err(|error| format!("cannot write {:?} in {}{}: {error}", file.to, self.work.display(), self.child))
    }

    /// The mode of the file at `path`, if that is a regular file with this checksum.
    fn mode_of(&self, path: &str, checksum: Checksum) -> Option<u32> {
        let (folder, name) = self.parent(path, false).ok()?;
        let file = File::from(openat(folder, name, CAREFUL, Mode::empty()).ok()?);
        let metadata = file.metadata().ok().filter(fs::Metadata::is_file)?;
        copy_checked(checksum, file, &mut io::sink()).ok()?;
        Some(metadata.permissions().mode() & 0o7777)
    }

    /// Removes a file, and the folders above it that become empty.
    fn remove(&self, path: &str, flags: AtFlags) -> io::Result<()> {
        let (folder, name) = self.parent(path, false)?;
        unlinkat(folder, name, flags)?;
        path.rsplit_once('/').map_or(Ok(()), |(above, _)| self.remove(above, AtFlags::REMOVEDIR))
    }

    /// Opens the folder that holds `path`, and also returns the last part of `path`.
    fn parent<'p>(&self, path: &'p str, creates: bool) -> io::Result<(OwnedFd, &'p str)> {
        if creates {
            fs::create_dir_all(&self.work)?;
        }
        let (above, name) = path.rsplit_once('/').unwrap_or(("", path));
        let mut parts = self.child.split('/').chain(above.split('/')).filter(|part| !part.is_empty());
        let work = OwnedFd::from(File::open(&self.work)?);
        Ok((parts.try_fold(work, |folder, part| enter(&folder, part.as_ref(), creates))?, name))
    }

    /// Creates the child's folder, and returns a writer for copying unpacked archives into it.
    pub fn writer(&self) -> io::Result<FolderWriter> {
        self.parent("", true).map(|(folder, _)| FolderWriter::of_child(folder))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn install(data: &FilePath, paths: &[&str]) -> Result<(), String> {
        let stored = FileFolder::stored(data);
        let folder = ChildFolder::new(data, "t/a");
        let checksum = stored.put(b"sent").unwrap();
        let files =
            Vec::from_iter(paths.iter().map(|to| ChildFile { to: (*to).into(), checksum, mode: 0o640, url: None }));
        folder.update_list(&files)?;
        folder.missing(&files).iter().try_for_each(|file| folder.copy(file, &stored))
    }

    #[test]
    fn a_new_spec_removes_old_files_but_not_what_the_child_wrote() {
        let data = tempfile::tempdir().unwrap();
        let own = data.path().join("work/t/a");
        install(data.path(), &["lib/old", "edited", "kept"]).unwrap();
        for name in ["edited", "kept", "own"] {
            fs::write(own.join(name), "written").unwrap();
        }
        install(data.path(), &["lib", "kept"]).unwrap();
        let contents = ["lib", "kept", "edited", "own"].map(|name| fs::read_to_string(own.join(name)).unwrap());
        assert_eq!(contents, ["sent", "sent", "written", "written"]);
    }

    #[test]
    fn symbolic_links_do_not_lead_out_of_the_folder() {
        let data = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        install(data.path(), &["first"]).unwrap();
        for (link, target) in [("folder", ""), ("file", "file"), (PARTIAL, "partial")] {
            symlink(outside.path().join(target), data.path().join("work/t/a").join(link)).unwrap();
        }
        install(data.path(), &["file"]).unwrap();
        assert!(install(data.path(), &["folder/file"]).unwrap_err().contains("symbolic link"));
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}
