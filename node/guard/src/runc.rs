//! Finds runc, which runs the containers of images.

use std::path::{Path, PathBuf};

use rustix::process::geteuid;
use rustix::thread::{CapabilitySet, capabilities};

/// The path of runc, if this process can run containers. The error says what is missing.
#[expect(
    clippy::disallowed_methods,
    reason = "at the start of a node, and in the process of a run"
)]
pub fn find_runc() -> Result<PathBuf, &'static str> {
    let may_mount = capabilities(None).is_ok_and(|own| own.effective.contains(CapabilitySet::SYS_ADMIN));
    if !geteuid().is_root() || !may_mount {
        return Err("the node does not run as root with CAP_SYS_ADMIN");
    }
    let folders = [
        "/usr/local/sbin",
        "/usr/local/bin",
        "/usr/sbin",
        "/usr/bin",
        "/sbin",
        "/bin",
    ];
    let found = folders
        .iter()
        .map(|folder| Path::new(folder).join("runc"))
        .find(|path| path.is_file());
    found.ok_or("runc is not installed in /usr or /usr/local: install it, and restart the node")
}
