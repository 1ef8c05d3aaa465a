//! Gives the folder of a child to the child's user, and keeps the rest of the data folder from that user.
//!
//! This runs as root in folders that the user may change at any time, so it never follows a link there.
#![expect(clippy::disallowed_methods, reason = "in a reaper or its child, which hold up only their run")]

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, chownat, fchmod, fchown, fstat, mkdirat, openat};
use rustix::io::Errno;
use rustix::process::{Gid, Uid};

/// Creates and opens the folder `own` below `work`. Everybody may pass through the folders on the way.
///
/// It writes nothing if the folder is in order, so that health checks also work on a frozen file system.
pub fn open_way(work: &Path, own: &str) -> io::Result<OwnedFd> {
    if !work.is_dir() {
        fs::create_dir_all(work)?;
    }
    let mut folder = OwnedFd::from(File::open(work)?);
    for name in own.split('/') {
        let mode = fstat(&folder)?.st_mode;
        if mode & PASSAGE != PASSAGE {
            fchmod(&folder, Mode::from_raw_mode(mode | PASSAGE))?;
        }
        let open = || openat(&folder, name, FOLDER, Mode::empty());
        folder = open().or_else(|_| match mkdirat(&folder, name, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => open(),
            Err(error) => Err(error),
        })?;
    }
    Ok(folder)
}

/// Closes the specs, messages, files and logs in a data folder to other users. Earlier releases left them open.
pub fn hide_private_data(data: &Path) -> io::Result<()> {
    let closed = closed_bits(fs::metadata(data)?.mode());
    // The first line of output would create this folder with the usual mode. A full disk must not keep the node from
    // starting.
    _ = fs::create_dir(data.join("logs"));
    for path in ["log", "snapshot", "files", "logs"].map(|name| data.join(name)) {
        match fs::metadata(&path).map(|found| found.mode()) {
            Ok(mode) if mode & closed != 0 => fs::set_permissions(&path, Permissions::from_mode(mode & !closed))?,
            _ => {}
        }
    }
    // Children may run as other users, or change to them. These must still pass, but they need not list the folders.
    let work = data.join("work");
    _ = fs::create_dir(&work);
    match fs::metadata(&work).map(|found| found.mode()) {
        Ok(mode) if mode & closed & 0o066 != 0 => {
            fs::set_permissions(&work, Permissions::from_mode(mode & !(closed & 0o066)))
        }
        _ => Ok(()),
    }
}

/// The permissions to take away in a data folder with this mode. If its administrator has let only the group read it,
/// for example for the logs, the group keeps its rights. The usual mode 755 shows no such choice.
fn closed_bits(mode: u32) -> u32 {
    if mode & 0o044 == 0o040 { 0o007 } else { 0o077 }
}

/// Closes everything beside `work` to other users, and then lets them pass through the data folder.
pub fn hide_all_but(work: &Path) -> io::Result<()> {
    let Some(data) = work.parent() else { return Ok(()) };
    let mode = fs::metadata(data)?.mode();
    let closed = closed_bits(mode);
    // The first line of output would create this folder with the usual mode.
    fs::create_dir_all(data.join("logs"))?;
    for entry in fs::read_dir(data)? {
        let path = entry?.path();
        let hide = || match fs::symlink_metadata(&path)? {
            found if path == work || found.is_symlink() || found.mode() & closed == 0 => Ok(()),
            found => fs::set_permissions(&path, Permissions::from_mode(found.mode() & !closed)),
        };
        match hide() {
            Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ReadOnlyFilesystem) => {
                return Err(error);
            }
            _ => {}
        }
    }
    fs::set_permissions(data, Permissions::from_mode(mode | PASSAGE))
}

/// Changes the owner of a folder and its content. Only the new owner may enter it, unless it was the owner before.
pub fn give(folder: &OwnedFd, uid: Uid, gid: Gid) -> io::Result<()> {
    if fstat(folder)?.st_uid != uid.as_raw() {
        fchmod(folder, Mode::RWXU)?;
    }
    fchown(folder, Some(uid), Some(gid))?;
    give_content(folder, uid, gid, MAX_DEPTH)
}

fn give_content(folder: &OwnedFd, uid: Uid, gid: Gid, depth_left: u32) -> io::Result<()> {
    let device = fstat(folder)?.st_dev;
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        if [c".", c".."].contains(&entry.file_name()) {
            continue;
        }
        let pinned =
            match openat(folder, entry.file_name(), OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()) {
                Err(Errno::NOENT) => continue,
                pinned => pinned?,
            };
        let found = fstat(&pinned)?;
        let is_folder = FileType::from_raw_mode(found.st_mode) == FileType::Directory;
        // A mounted folder, or a file with a second name, may belong to somebody else.
        let is_shared = if is_folder { found.st_dev != device } else { found.st_nlink != 1 };
        if is_shared {
            continue;
        }
        if found.st_uid != uid.as_raw() {
            chownat(&pinned, c"", Some(uid), Some(gid), AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW)?;
        }
        if is_folder && depth_left > 0 {
            give_content(&openat(&pinned, c".", FOLDER, Mode::empty())?, uid, gid, depth_left - 1)?;
        }
    }
    Ok(())
}

const FOLDER: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// The permission to pass through a folder without listing it.
const PASSAGE: u32 = 0o011;
/// Deeper files keep their owner. Each level takes descriptors and stack.
const MAX_DEPTH: u32 = 64;
