//! Makes unpacked and installed packages survive a power cut. All functions that take a path block.
//!
//! Releases up to 0.8 did not sync packages. They put the boot id into the identity of each one instead, so that none
//! counted after a reboot. A node now syncs each package, and keeps using the id of its first boot, which it stores.
//! It thus adopts what such a release has installed in that boot, but nothing that a power cut may have damaged.
#![expect(
    clippy::disallowed_methods,
    reason = "at the start of a node, or on a thread of its own"
)]

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::OnceLock;

use rustix::fs::syncfs;
use tempfile::NamedTempFile;

/// The file below the data folder that holds the id of the first boot.
const FILE: &str = "files/first-boot";

static FIRST_BOOT: OnceLock<Vec<u8>> = OnceLock::new();

/// Lets the packages in the data folder count from now on. Call this at the start of a node, before it uses any package.
pub fn adopt_packages(data: &Path) {
    if let Ok(stored) = fs::read(data.join(FILE)) {
        _ = FIRST_BOOT.set(stored);
    } else if data.join("files/unpacked").exists() {
        // A slow disk must not hold up a handover. If this fails, the next new package tries again.
        let data = data.to_owned();
        let thread = std::thread::Builder::new().name("pando-files".into());
        _ = thread.spawn(move || store_first_boot(&data));
    }
}

/// The boot id in the identity of all packages.
pub(super) fn first_boot() -> &'static [u8] {
    FIRST_BOOT.get_or_init(|| fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default())
}

/// Syncs all packages and then stores [`first_boot`], unless that was done before.
pub(super) fn store_first_boot(data: &Path) -> io::Result<()> {
    let path = data.join(FILE);
    if path.exists() {
        return Ok(());
    }
    let files = data.join("files");
    sync_content(&File::open(&files)?)?;
    // The folders of children may be on another disk.
    if let Ok(work) = File::open(data.join("work")) {
        sync_content(&work)?;
    }
    let mut file = NamedTempFile::new_in(&files)?;
    file.write_all(first_boot())?;
    file.as_file().sync_all()?;
    file.persist(&path)?;
    sync_name(&path)
}

/// Syncs the whole file system of this file. One call for each of a package's 100,000 files would take minutes.
pub(super) fn sync_content(file: &File) -> io::Result<()> {
    Ok(syncfs(file)?)
}

/// Syncs the folder above a path that was just renamed.
pub(super) fn sync_name(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
