//! Manages the marker in the folder of a child with `place.stay`.
//! It shows that the folder is the one in which the child ran.

#![expect(clippy::disallowed_methods, reason = "on the disk threads")]

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use pando_node_guard::ownership::open_own_folder;
use rustix::fs::{AtFlags, Mode, OFlags, open, openat, renameat, unlinkat};

const NAME: &str = ".pando-home";
const UNFINISHED: &str = ".pando-home.new";

/// Writes the marker into the folder `own` below `work`, so that it survives a power failure.
pub fn write(work: &Path, own: &str, number: u64) -> io::Result<()> {
    // The child owns the folder, so no link in it is followed.
    let folder = open_own_folder(work, own)?;
    _ = unlinkat(&folder, UNFINISHED, AtFlags::empty());
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut file = File::from(openat(&folder, UNFINISHED, flags, Mode::from_raw_mode(0o644))?);
    writeln!(file, "{number}")?;
    file.sync_all()?;
    renameat(&folder, UNFINISHED, &folder, NAME)?;
    Path::new(own)
        .ancestors()
        .try_for_each(|above| File::open(work.join(above))?.sync_all())
}

/// Whether the folder has any marker.
pub fn is_in(folder: &Path) -> bool {
    folder.join(NAME).symlink_metadata().is_ok()
}

/// Says what is wrong, unless the folder has this marker.
pub fn mismatch(folder: &Path, number: u64) -> Option<String> {
    let path = folder.join(NAME);
    let mut text = String::new();
    let file = open(
        &path,
        OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC,
        Mode::empty(),
    );
    let what = match file
        .map_err(io::Error::from)
        .and_then(|file| File::from(file).take(64).read_to_string(&mut text))
    {
        Ok(_) if text.trim().parse() == Ok(number) => return None,
        Ok(_) => "belongs to another folder".into(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => "is missing".into(),
        Err(error) => format!("cannot be read: {error}"),
    };
    Some(format!("the marker {} {what}", path.display()))
}
