//! Lets a read-only mount include the file systems that are mounted below its source.
//!
//! This does what the option `rro` does. runc 1.0 would ignore that option, and leave those file systems writable.

use std::ffi::CString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use pando_protocol::package::Mount;
use rustix::mount::{UnmountFlags, mount_bind_recursive, unmount};

use crate::procfs::mounts_below;
use crate::sys;

/// Mounts the source at `view`, with everything below it read-only, and returns that path. It returns `None` if a plain
/// mount is enough, or is all that the kernel allows. The run's log then gets a warning.
pub(super) fn whole_view(mount: &Mount, view: PathBuf) -> Option<PathBuf> {
    if !mount.read_only {
        return None;
    }
    let inner = mounts_below(mount.from.as_ref()).ok()?.into_iter().next()?;
    let Err(error) = mount_view(mount.from.as_ref(), &view) else {
        return Some(view);
    };
    _ = writeln!(
        io::stderr(),
        "pando: warning: the read-only mount {:?} lacks the file systems below it, such as {:?}, because the kernel cannot \
         make them read-only ({error}): use Linux 5.12 or later, or add each of them to mounts",
        mount.to,
        Path::new(&mount.to).join(inner),
    );
    None
}

fn mount_view(from: &Path, view: &Path) -> io::Result<()> {
    let name = CString::new(view.as_os_str().as_bytes())?;
    std::fs::create_dir(view)?;
    mount_bind_recursive(from, view)?;
    sys::make_read_only_recursively(&name).inspect_err(|_| _ = unmount(view, UnmountFlags::DETACH))
}
