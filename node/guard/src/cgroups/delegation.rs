//! Finds out whether the node may manage its own cgroup. This module writes nothing.
//!
//! The cgroup must be delegated to the node, and write permission alone does not show that. Root may write to every
//! cgroup, and a user may own the cgroup of a terminal that other programs share.
#![expect(clippy::disallowed_methods, reason = "the kernel's own files are on no disk")]

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access, getxattr};
use rustix::process::{Pid, geteuid};

use super::{LEAF, members};
use crate::procfs::{Membership, Stat};

/// The cgroup below which the node may create others, or the reason why there is none.
pub(super) fn delegated_cgroup() -> Result<PathBuf, String> {
    let top = own_cgroup().ok_or("its machine does not use cgroup v2")?;
    // The real root cgroup has no `cgroup.type`. If the file exists, the node is at the root of a cgroup namespace.
    let is_container = top == Path::new(MOUNT) && top.join("cgroup.type").exists();
    if !is_container && !is_delegated(&top) {
        return Err("its cgroup is not delegated: run it in a systemd unit with Delegate=yes".into());
    }
    if access(top.join("cgroup.subtree_control"), Access::WRITE_OK).is_err() {
        return Err(format!(
            "its cgroup is read-only: allow it to write to {}",
            top.display()
        ));
    }
    // Look for processes in the cgroup that do not belong to Pando. In a container, a process without a parent is its
    // init or comes from `docker exec`, and the node tolerates both.
    let is_foreign = |process: &Stat| !(is_of_pando(process) || (is_container && process.parent.is_none()));
    match members(&top).into_iter().filter_map(stat).find(is_foreign) {
        Some(other) => Err(format!(
            "it shares its cgroup with {:?}: give it a unit or container of its own",
            other.name
        )),
        None => Ok(top),
    }
}

/// The cgroup in which this node was started, even if it has since moved into the child cgroup `pando-node`. Returns
/// `None` without cgroup v2.
pub(super) fn own_cgroup() -> Option<PathBuf> {
    let membership = Membership::own()
        .ok()?
        .into_iter()
        .find(|membership| membership.controllers.is_empty())?;
    let path = Some(membership.path).filter(|path| !path.starts_with(".."))?;
    let mut own = Path::new(MOUNT).join(path);
    if own.ends_with(LEAF) {
        own.pop();
    }
    own.join("cgroup.controllers").exists().then_some(own)
}

/// Whether the cgroup is delegated to the node. systemd marks such a cgroup with an extended attribute. Older versions
/// of systemd, and administrators, only change its owner.
fn is_delegated(cgroup: &Path) -> bool {
    let is_marked = |name: &str| {
        let mut value = [0; 1];
        getxattr(cgroup, name, &mut value).is_ok() && value == *b"1"
    };
    let is_ours = |folder: &Path| fs::metadata(folder).is_ok_and(|found| found.uid() == geteuid().as_raw());
    let was_given = !geteuid().is_root() && is_ours(cgroup) && !cgroup.parent().is_some_and(is_ours);
    is_marked("user.delegate") || is_marked("trusted.delegate") || was_given
}

/// Whether a process is one of Pando's programs, or was started by one.
fn is_of_pando(process: &Stat) -> bool {
    let is_program = |process: &Stat| {
        process.pid == rustix::process::getpid() || process.name == "pando" || process.name.starts_with("pando-")
    };
    is_program(process) || process.parent.and_then(stat).is_some_and(|parent| is_program(&parent))
}

fn stat(pid: Pid) -> Option<Stat> {
    Stat::of(pid).ok().flatten()
}

const MOUNT: &str = "/sys/fs/cgroup";
