//! Makes a child's user the owner of the child's folder, and hides the rest of the data folder from that user.
//!
//! This code runs as root in folders that the user may change at any time, so it never follows a link there.
#![expect(
    clippy::disallowed_methods,
    reason = "in a reaper or its child, which hold up only their run"
)]

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use pando_protocol::spec::HomePlace;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat, chownat, fchmod, fchown, fstat, mkdirat, openat, statat};
use rustix::io::Errno;
use rustix::process::{Gid, Uid};

/// Creates and opens a child's folder, at the path `own` below `work`. All users get the permission to traverse the
/// folders above it.
///
/// This writes nothing if the folders are already set up. Health check commands call it at each start, and must not
/// hang if the file system is frozen and blocks all writes.
pub fn open_own_folder(work: &Path, own: &str) -> io::Result<OwnedFd> {
    if !work.is_dir() {
        fs::create_dir_all(work)?;
    }
    let mut folder = OwnedFd::from(File::open(work)?);
    for name in own.split('/') {
        let mode = fstat(&folder)?.st_mode;
        if mode & TRAVERSE != TRAVERSE {
            fchmod(&folder, Mode::from_raw_mode(mode | TRAVERSE))?;
        }
        folder = enter(&folder, name.as_ref(), Mode::RWXU)?;
    }
    Ok(folder)
}

/// Opens the home of the folder `own` below `work`, if it exists at this place.
pub(crate) fn open_home(work: &Path, own: &str, place: HomePlace) -> Option<OwnedFd> {
    let work = OwnedFd::from(File::open(work).ok()?);
    let open = |above: OwnedFd, name: &str| openat(above, name, FOLDER, Mode::empty()).ok();
    place.of(own).split('/').try_fold(work, open)
}

/// Opens the folder at `path` in a child's folder, and creates what is missing. This writes nothing if it exists.
pub(crate) fn make_below(own: &OwnedFd, path: &Path) -> io::Result<OwnedFd> {
    let mode = Mode::from_raw_mode(0o755);
    path.iter()
        .try_fold(own.try_clone()?, |above, name| enter(&above, name, mode))
}

/// Opens a folder in `above`, and creates it with `mode` if it is missing.
fn enter(above: &OwnedFd, name: &OsStr, mode: Mode) -> io::Result<OwnedFd> {
    let open = || openat(above, name, FOLDER, Mode::empty());
    let opened = open().or_else(|_| match mkdirat(above, name, mode) {
        Ok(()) | Err(Errno::EXIST) => open(),
        Err(error) => Err(error),
    });
    match opened {
        Err(Errno::NOTDIR | Errno::LOOP) => Err(no_folder(name)),
        opened => Ok(opened?),
    }
}

/// The error for an entry that should be a folder.
pub fn no_folder(name: &OsStr) -> io::Error {
    io::Error::other(format!(
        "{name:?} is a file or a symbolic link, but must be a folder: rename it, and use a bind mount to reach another disk"
    ))
}

/// Denies other users access to the specs, messages, files and logs in a data folder. Earlier releases left them
/// readable.
pub fn hide_private_data(data: &Path) -> io::Result<()> {
    let closed = closed_bits(fs::metadata(data)?.mode());
    // Create `logs` now, so that the loop below restricts it. Otherwise a child's first output would create it later,
    // readable by all. Errors are ignored, because a full disk must not keep the node from starting.
    _ = fs::create_dir(data.join("logs"));
    for path in ["log", "snapshot", "files", "logs"].map(|name| data.join(name)) {
        match fs::metadata(&path).map(|found| found.mode()) {
            Ok(mode) if mode & closed != 0 => fs::set_permissions(&path, Permissions::from_mode(mode & !closed))?,
            _ => {}
        }
    }
    // Children may run as other users, or switch to them. Those users must be able to traverse `work`, but need not
    // list it.
    let work = data.join("work");
    _ = fs::create_dir(&work);
    match fs::metadata(&work).map(|found| found.mode()) {
        Ok(mode) if mode & closed & 0o066 != 0 => {
            fs::set_permissions(&work, Permissions::from_mode(mode & !(closed & 0o066)))
        }
        _ => Ok(()),
    }
}

/// The permission bits to remove from the files in a data folder, given the `mode` of that folder. Usually these are
/// all bits for the group and for others.
///
/// If the folder is readable for the group but not for others, as with 750, the group keeps its access. An
/// administrator has then chosen that mode on purpose, for example to let the group read the logs.
fn closed_bits(mode: u32) -> u32 {
    if mode & 0o044 == 0o040 { 0o007 } else { 0o077 }
}

/// Prepares the node's data folder for children that run as other users. Those users may then pass through it to reach
/// `work`, which holds the children's folders, but cannot access anything else in it.
///
/// Like [`give`], this writes nothing if all is set up, so that a child also restarts on a frozen file system.
pub fn hide_all_but(work: &Path) -> io::Result<()> {
    let Some(data) = work.parent() else { return Ok(()) };
    let mode = fs::metadata(data)?.mode();
    let closed = closed_bits(mode);
    // Create `logs` now, so that the loop below restricts it. Otherwise a child's first output would create it later,
    // readable by all.
    if !data.join("logs").is_dir() {
        fs::create_dir_all(data.join("logs"))?;
    }
    for entry in fs::read_dir(data)? {
        let path = entry?.path();
        let hide = || match fs::symlink_metadata(&path)? {
            found if path == work || found.is_symlink() || found.mode() & closed == 0 => Ok(()),
            found => fs::set_permissions(&path, Permissions::from_mode(found.mode() & !closed)),
        };
        match hide() {
            Err(error)
                if !matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::ReadOnlyFilesystem
                ) =>
            {
                return Err(error);
            }
            _ => {}
        }
    }
    if mode & TRAVERSE == TRAVERSE {
        return Ok(());
    }
    fs::set_permissions(data, Permissions::from_mode(mode | TRAVERSE))
}

/// Changes the owner of a folder and of its content. If the folder had another owner, only the new owner may enter it
/// afterwards.
pub fn give(folder: &OwnedFd, uid: Uid, gid: Gid) -> io::Result<()> {
    give_without_content(folder, uid, gid)?;
    give_content(folder, uid, gid, MAX_DEPTH)
}

/// Like [`give`], but the content keeps its owners.
pub(crate) fn give_without_content(folder: &OwnedFd, uid: Uid, gid: Gid) -> io::Result<()> {
    let found = fstat(folder)?;
    if found.st_uid != uid.as_raw() {
        fchmod(folder, Mode::RWXU)?;
    } else if found.st_gid == gid.as_raw() {
        return Ok(());
    }
    Ok(fchown(folder, Some(uid), Some(gid))?)
}

fn give_content(folder: &OwnedFd, uid: Uid, gid: Gid, depth_left: u32) -> io::Result<()> {
    let device = fstat(folder)?.st_dev;
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        if [c".", c".."].contains(&entry.file_name()) {
            continue;
        }
        // Most files have their owner already, and one call can tell that.
        let is_given = |found: Stat| found.st_uid == uid.as_raw() && !is_folder(&found);
        if statat(folder, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW).is_ok_and(is_given) {
            continue;
        }
        let pinned = match openat(
            folder,
            entry.file_name(),
            OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
        ) {
            Err(Errno::NOENT) => continue,
            pinned => pinned?,
        };
        let found = fstat(&pinned)?;
        // Skip mount points and files with several hard links, because they may belong to another user.
        let is_shared = if is_folder(&found) {
            found.st_dev != device
        } else {
            found.st_nlink != 1
        };
        if is_shared {
            continue;
        }
        if found.st_uid != uid.as_raw() {
            chownat(
                &pinned,
                c"",
                Some(uid),
                Some(gid),
                AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW,
            )?;
        }
        if is_folder(&found) && depth_left > 0 {
            give_content(&openat(&pinned, c".", FOLDER, Mode::empty())?, uid, gid, depth_left - 1)?;
        }
    }
    Ok(())
}

/// Whether an entry is a folder.
pub fn is_folder(found: &Stat) -> bool {
    FileType::from_raw_mode(found.st_mode) == FileType::Directory
}

pub(crate) const FOLDER: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// The permission bits that let other users traverse a folder without listing it.
const TRAVERSE: u32 = 0o011;
/// The number of folder levels in which the owner of files is changed. Deeper files keep their owner, because each
/// level of the recursion takes descriptors and stack.
const MAX_DEPTH: u32 = 64;
