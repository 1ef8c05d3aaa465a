//! Copies files into a child's own folder. All functions block.
//!
//! The child can change that folder, and the node may run as root. So no symbolic link below `work/` is followed, and a
//! file is replaced by a rename instead of being written in place.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path as FilePath, PathBuf};

use pando_protocol::files::{Checksum, ChildFile};
use pando_protocol::spec::ProcessSpec;
use rustix::fs::{AtFlags, Mode, OFlags, fstat, openat, renameat, unlinkat};

use super::conflicts::PlannedPaths;
use super::folder::{FileFolder, SparingWriter, copy_checked};
use super::release::{self, Release};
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
        Self {
            work: data.join("work"),
            child: format!("/{own_folder}"),
            lists: data.join("files/installed"),
        }
    }

    /// Whether the packages of a spec are installed, and need not be copied again.
    pub fn has_packages(&self, spec: &ProcessSpec) -> bool {
        let Ok(mut child) = self.writer(false) else {
            return spec.packages.is_empty();
        };
        // A small file that leaves may have covered a file of a package.
        let dropped = self.dropped(&spec.files);
        release::is_installed(&spec.packages, &mut child)
            && (dropped.is_empty() || dropped.is_disjoint(&release::earlier_paths(&mut child)))
    }

    /// Fails if the files cannot be written without deleting data of the child. `release` is `None` if the packages
    /// stay as they are.
    pub fn check(&self, files: &[ChildFile], release: Option<&Release>) -> Result<(), String> {
        let planned = PlannedPaths::new(release, files)?;
        let Ok(mut child) = self.writer(false) else {
            return Ok(());
        };
        let mut leaving = self.dropped(files);
        if release.is_some() {
            leaving.append(&mut release::earlier_paths(&mut child));
        }
        let Some((path, obstacle)) = planned.obstacle(&leaving, &mut child) else {
            return Ok(());
        };
        let folder = format!("{}{}", self.work.display(), self.child);
        Err(format!(
            "cannot write {path:?} in {folder}, because {obstacle:?} is in the way: move or remove it there"
        ))
    }

    /// Removes what only the previous spec had, and installs the packages if they have changed.
    pub fn update(&self, spec: &ProcessSpec, release: Option<&Release>) -> Result<(), String> {
        let cannot_write = |error| format!("cannot write its files: {error}");
        self.check(&spec.files, release)?;
        // The small files go first, because a package may bring files with the same names.
        if !spec.is_transitory() {
            self.update_list(&spec.files)?;
        }
        let mut child = self.writer(true).map_err(cannot_write)?;
        let Some(release) = release else { return Ok(()) };
        release.install(&mut child).map_err(cannot_write)?;
        if spec.is_transitory() {
            Ok(())
        } else {
            self.note_unpacked(release, &mut child).map_err(cannot_write)
        }
    }

    /// The small files that only the previous spec had. One that the child has changed is the child's data instead.
    fn dropped(&self, files: &[ChildFile]) -> BTreeSet<PathBuf> {
        let old = fs::read_to_string(self.list()).unwrap_or_default();
        (old.lines().filter_map(|line| line.split_once(' ')))
            .filter(|(_, path)| files.iter().all(|file| file.to != *path))
            .filter(|(checksum, path)| {
                checksum
                    .parse()
                    .is_ok_and(|checksum| self.mode_of(path, checksum).is_some())
            })
            .map(|(_, path)| path.into())
            .collect()
    }

    /// Removes the small files that only the previous spec had.
    fn update_list(&self, files: &[ChildFile]) -> Result<(), String> {
        let list = self.list();
        let old = fs::read_to_string(&list).unwrap_or_default();
        let new: String = files
            .iter()
            .map(|file| format!("{} {}\n", file.checksum, file.to))
            .collect();
        if old != new {
            for path in self.dropped(files) {
                _ = self
                    .writer(false)
                    .and_then(|mut child| remove_bytecode_of(&path, &mut child));
                _ = self.remove(&path.to_string_lossy(), AtFlags::empty());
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
    fn note_unpacked(&self, release: &Release, child: &mut FolderWriter) -> io::Result<()> {
        let mut record = Vec::new();
        for (path, _) in release.paths() {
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
        let mut child = self.writer(false)?;
        // Without its own list, the folder counts as empty if the child returns.
        child.remove(release::LIST.as_ref())?;
        child.sync_names()?;
        self.update_list(&[]).map_err(io::Error::other)?;
        for entry in record.rsplit(|byte| *byte == 0) {
            let Some(space) = entry.iter().position(|byte| *byte == b' ') else {
                continue;
            };
            let path = below(OsStr::from_bytes(&entry[space + 1..]).as_ref())?;
            if child
                .fingerprint(&path)
                .is_ok_and(|now| now.as_bytes() == &entry[..space])
            {
                _ = remove_bytecode_of(&path, &mut child);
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
        files
            .iter()
            .filter(|file| self.mode_of(&file.to, file.checksum) != Some(file.mode))
            .cloned()
            .collect()
    }

    pub fn copy(&self, file: &ChildFile, from: &FileFolder) -> Result<(), String> {
        let copied = self.parent(&file.to, true).and_then(|(folder, name)| {
            let mut child = self.writer(false)?;
            let path = FilePath::new(&file.to);
            child.remove_hollow_folder(path)?;
            let old_time = child.metadata(path).and_then(|old| old.modified().ok());
            if old_time.is_some() {
                remove_bytecode_of(path, &mut child)?;
            }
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
                .and_then(|()| old_time.map_or(Ok(()), |old| target.set_modified(release::time_after(old))))
                .and_then(|()| Ok(renameat(&folder, PARTIAL, &folder, name)?))
                .inspect_err(|_| remove_partial())
        });
        copied.map_err(|error| {
            format!(
                "cannot write {:?} in {}{}: {error}",
                file.to,
                self.work.display(),
                self.child
            )
        })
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
        path.rsplit_once('/')
            .map_or(Ok(()), |(above, _)| self.remove(above, AtFlags::REMOVEDIR))
    }

    /// Opens the folder that holds `path`, and also returns the last part of `path`.
    fn parent<'p>(&self, path: &'p str, creates: bool) -> io::Result<(OwnedFd, &'p str)> {
        if creates {
            fs::create_dir_all(&self.work)?;
        }
        let (above, name) = path.rsplit_once('/').unwrap_or(("", path));
        let mut parts = self
            .child
            .split('/')
            .chain(above.split('/'))
            .filter(|part| !part.is_empty());
        let work = OwnedFd::from(File::open(&self.work)?);
        Ok((
            parts.try_fold(work, |folder, part| enter(&folder, part.as_ref(), creates))?,
            name,
        ))
    }

    fn writer(&self, creates: bool) -> io::Result<FolderWriter> {
        self.parent("", creates)
            .map(|(folder, _)| FolderWriter::of_child(folder))
    }
}

/// Other files than Python's leave the bytecode alone, because it may belong to a package that stays.
fn remove_bytecode_of(path: &FilePath, child: &mut FolderWriter) -> io::Result<()> {
    if path.extension().is_some_and(|ending| ending == "py") {
        child.remove_bytecode_beside(path)
    } else {
        Ok(())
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
        let files = Vec::from_iter(paths.iter().map(|to| ChildFile {
            to: (*to).into(),
            checksum,
            mode: 0o640,
            url: None,
        }));
        folder.update_list(&files)?;
        folder
            .missing(&files)
            .iter()
            .try_for_each(|file| folder.copy(file, &stored))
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
        assert!(
            install(data.path(), &["folder/file"])
                .unwrap_err()
                .contains("symbolic link")
        );
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}
