//! Unpacks packages (the archives and images that specs name) once on each node, and copies their content into the
//! folders of children. All functions block.
//!
//! The unpacked files are not synced to disk, so a power failure may leave them incomplete. To be safe, the name of
//! their folder depends on the machine's boot id, so the node unpacks each package again after a reboot.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use pando_node_guard::container::{CONTENT_FOLDER, SETTINGS_FILE};
use pando_node_host::disk::room;
use pando_protocol::files::Checksum;
use pando_protocol::package::{Package, PackageKind};
use rustix::fs::{FlockOperation, flock};

use super::archive::Unpacker;
use super::folder::{FileFolder, SparingWriter};
use super::image;
use super::writer::{FolderWriter, below};

/// An unpacked archive or image that was not used for this long is deleted when the next one is unpacked.
pub(super) const UNUSED: Duration = Duration::from_secs(60 * 60);
/// The name of a file in each child's folder that records which archives are installed there. It holds a checksum that
/// identifies the archives, followed by all paths that came from them.
pub(super) const LIST: &str = ".pando-packages";
/// The most bytes that are read of [`LIST`], because the child can change that file.
const MAX_LIST: u64 = 256 << 20;

static BOOT: LazyLock<Vec<u8>> = LazyLock::new(|| fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default());

/// The folder below the node's data folder `data` into which this archive or image is unpacked.
pub fn unpacked_folder(data: &Path, package: &Package) -> PathBuf {
    let pieces = package.pieces.iter().flat_map(|piece| piece.0);
    let named: Vec<u8> = BOOT.iter().copied().chain([package.kind as u8]).chain(pieces).collect();
    data.join("files/unpacked").join(Checksum::of(&named).to_string())
}

/// Marks the folder of an unpacked archive or image as used now, and returns whether it exists.
pub(super) fn renew(folder: &Path) -> bool {
    File::open(folder).inspect(|open| _ = open.set_modified(SystemTime::now())).is_ok()
}

/// Unpacks an archive or image into `target`. It is stored as several files, which are concatenated first. `pieces` has
/// the checksum of each such file and the folder that holds it.
pub(super) fn unpack(kind: PackageKind, pieces: &[(Checksum, FileFolder)], target: &Path) -> io::Result<()> {
    let all = target.parent().unwrap_or(target);
    let partial = target.with_extension("partial");
    DirBuilder::new().recursive(true).mode(0o700).create(all)?;
    remove_unused(all);
    _ = fs::remove_dir_all(&partial);
    let archive = tempfile::tempfile_in(all)?;
    pieces.iter().try_for_each(|(piece, folder)| folder.copy_to(*piece, &mut SparingWriter(&archive)))?;
    fs::create_dir(&partial)?;
    let held = hold(&partial)?;
    let unpacked = match kind {
        PackageKind::Files | PackageKind::Archive => {
            Unpacker::new(&partial.join(CONTENT_FOLDER), false).and_then(|mut unpacker| unpacker.unpack(archive))
        }
        PackageKind::Image => image::unpack(archive, &partial),
    };
    _ = held.set_modified(SystemTime::now());
    unpacked.and_then(|()| fs::rename(&partial, target)).inspect_err(|_| _ = fs::remove_dir_all(&partial))
}

fn remove_unused(all: &Path) {
    fs::read_dir(all).into_iter().flatten().flatten().for_each(|entry| remove_if_unused(&entry.path(), UNUSED));
}

/// Deletes an unpacked archive or image that was not used for `time`, unless a container or a copy is using it.
pub(super) fn remove_if_unused(folder: &Path, time: Duration) {
    let used = folder.metadata().and_then(|metadata| metadata.modified());
    let is_locked =
        |path: &Path| File::open(path).is_ok_and(|open| flock(open, FlockOperation::NonBlockingLockExclusive).is_err());
    let is_old = used.is_ok_and(|at| at.elapsed().unwrap_or_default() >= time);
    if is_old && !is_locked(folder) && !is_locked(&folder.join(SETTINGS_FILE)) {
        // Rename the folder before deleting it. If the deletion is interrupted, the remains must not be mistaken for a
        // completely unpacked archive.
        let aside = folder.with_extension("removed");
        _ = fs::rename(folder, &aside).and_then(|()| fs::remove_dir_all(&aside));
    }
}

/// Keeps a folder from being evicted until the result is dropped.
fn hold(folder: &Path) -> io::Result<File> {
    let open = File::open(folder)?;
    flock(&open, FlockOperation::LockShared)?;
    Ok(open)
}

/// Whether exactly these archives are already installed in the folder of a child.
pub(super) fn are_installed(data: &Path, packages: &[Package], child: &mut FolderWriter) -> bool {
    let heading = heading(data, packages);
    match child.read(LIST.as_ref()) {
        Ok(list) => io::read_to_string(list.take(heading.len() as u64)).is_ok_and(|found| found == heading),
        Err(_) => packages.is_empty(),
    }
}

/// Copies the unpacked content of these archives into the folder of a child, and removes the files that only earlier
/// archives had. Returns all paths that it has written, each folder before its content.
pub(super) fn install(data: &Path, packages: &[Package], child: &mut FolderWriter) -> io::Result<Vec<PathBuf>> {
    let _held = packages.iter().map(|package| hold(&unpacked_folder(data, package))).collect::<io::Result<Vec<_>>>()?;
    let mut entries = Vec::new();
    for package in packages {
        list(&unpacked_folder(data, package).join(CONTENT_FOLDER), package.to.as_ref(), &mut entries)?;
    }
    let paths: BTreeSet<&Path> = entries.iter().map(|(_, path)| path.as_path()).collect();
    // Remove the paths that only earlier archives had. This fails for a folder into which the child has put its own
    // files, so such a folder stays.
    for old in earlier_paths(child).iter().rev().filter(|old| !paths.contains(old.as_path())) {
        _ = child.remove(old);
    }
    // Write the file that lists the installed paths. It normally begins with a checksum that marks these archives as
    // installed, but write dashes there for now. The checksum is filled in after all files are copied, so an
    // interrupted copy is repeated at the next start.
    let mut list = child.file(LIST.as_ref())?;
    let heading = heading(data, packages);
    let names = paths.iter().flat_map(|path| path.as_os_str().as_bytes().iter().copied().chain([0]));
    list.write_all(&Vec::from_iter("-".repeat(heading.len() - 1).bytes().chain([0]).chain(names)))?;
    for (from, path) in entries.iter().filter(|(_, path)| path != Path::new(LIST)) {
        copy(from, path, child).map_err(|error| io::Error::other(format!("{path:?}: {error}")))?;
    }
    if packages.is_empty() {
        return child.remove(LIST.as_ref()).map(|()| Vec::new());
    }
    std::os::unix::fs::FileExt::write_all_at(&list, heading.as_bytes(), 0)?;
    Ok(paths.into_iter().map(Path::to_owned).collect())
}

fn heading(data: &Path, packages: &[Package]) -> String {
    let named: String =
        packages.iter().map(|one| format!("{:?}{}\0", unpacked_folder(data, one).file_name(), one.to)).collect();
    format!("{}\0", Checksum::of(named.as_bytes()))
}

fn earlier_paths(child: &mut FolderWriter) -> BTreeSet<PathBuf> {
    let Ok(list) = child.read(LIST.as_ref()) else { return BTreeSet::new() };
    let names = BufReader::new(list.take(MAX_LIST)).split(0).skip(1).map_while(Result::ok);
    names.filter_map(|name| below(OsStr::from_bytes(&name).as_ref()).ok()).collect()
}

/// Adds all entries below `from` to `entries`, each with its target path below `to`. A folder comes before its content.
fn list(from: &Path, to: &Path, entries: &mut Vec<(PathBuf, PathBuf)>) -> io::Result<()> {
    entries.extend(to.file_name().map(|_| (from.to_owned(), to.to_owned())));
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let from = entry.path();
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() { list(&from, &to, entries)? } else { entries.push((from, to)) }
    }
    Ok(())
}

fn copy(from: &Path, to: &Path, child: &mut FolderWriter) -> io::Result<()> {
    let metadata = from.symlink_metadata()?;
    if metadata.is_symlink() {
        return child.link(to, &from.read_link()?);
    }
    if metadata.is_dir() {
        return child.folder(to)?.set_permissions(metadata.permissions());
    }
    let mut target = child.file(to)?;
    room::ensure(&target, metadata.len())?;
    // `io::copy` lets the kernel do the copy, which shares the blocks if the file system supports that.
    io::copy(&mut File::open(from)?, &mut target)?;
    target.set_modified(metadata.modified()?)?;
    target.set_permissions(metadata.permissions())
}
