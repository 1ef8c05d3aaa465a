//! Provides disks that a test can fill or freeze.
//! They are mounted in a namespace that the test made (see [`crate::namespace`]).

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::needs;

/// What it gives away at once, in bytes.
pub const PAGE: u64 = 4096;
/// The file that takes what is left.
const FILLER: &str = "filler";

/// A small disk, mounted until it is dropped.
#[derive(Debug)]
pub struct SmallDisk {
    folder: PathBuf,
}

impl SmallDisk {
    /// Mounts an empty disk of so many bytes at a folder, which is made. It needs `mount`.
    ///
    /// # Panics
    /// It cannot be mounted: no namespace of its own, or no `mount`.
    pub fn mount(folder: PathBuf, bytes: u64) -> Self {
        assert!(
            crate::namespace::is_inside(),
            "a disk is mounted only where nothing of the machine sees it"
        );
        fs::create_dir_all(&folder).expect("a folder to mount at");
        let mut mount = Command::new("mount");
        mount
            .args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "tmpfs"])
            .arg(&folder);
        let status = mount.status().expect("mount, from util-linux");
        assert!(status.success(), "mount: {status}");
        Self { folder }
    }

    /// Where it is mounted.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Takes all but so many bytes, in whole pages, of what is free now.
    ///
    /// # Panics
    /// What is free is less.
    pub fn fill_but(&self, left: u64) {
        let filler = self.folder.join(FILLER);
        let mut file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(filler)
            .expect("the filler");
        loop {
            match file.write_all(&[0x55; PAGE as usize]) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => break,
                Err(error) => panic!("the filler: {error}"),
            }
        }
        let taken = file.metadata().expect("the size of the filler").len();
        let kept = taken.checked_sub(left).expect("as much free as is to be left");
        file.set_len(kept).expect("a shorter filler");
    }

    /// Limits the number of its files and folders.
    ///
    /// # Panics
    /// It has more already.
    pub fn limit_inodes(&self, inodes: u64) {
        let mut mount = Command::new("mount");
        mount
            .args(["-t", "tmpfs", "-o", &format!("remount,nr_inodes={inodes}"), "tmpfs"])
            .arg(&self.folder);
        assert!(mount.status().expect("mount, from util-linux").success());
    }

    /// The free bytes.
    ///
    /// # Panics
    /// It is not mounted.
    pub fn free_bytes(&self) -> u64 {
        rustix::fs::statvfs(&self.folder).expect("the disk").f_bavail * PAGE
    }

    /// Takes all that is free.
    pub fn fill(&self) {
        self.fill_but(0);
    }

    /// Gives back what was taken.
    ///
    /// # Panics
    /// Nothing was taken.
    pub fn free(&self) {
        fs::remove_file(self.folder.join(FILLER)).expect("the filler");
    }

    /// Removes everything on it.
    ///
    /// # Panics
    /// Something cannot be removed.
    pub fn wipe(&self) {
        for entry in fs::read_dir(&self.folder).expect("the disk") {
            let path = entry.expect("an entry").path();
            let removed = if path.is_dir() {
                fs::remove_dir_all(&path)
            } else {
                fs::remove_file(&path)
            };
            removed.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // What still holds a file on it does not hold up the end; where this fails the namespace takes it along.
        _ = Command::new("umount").arg("--lazy").arg(&self.folder).status();
    }
}

/// An ext4 file system on a loop device, which a test can freeze. It is thawed and unmounted when it is dropped.
#[derive(Debug)]
pub struct FreezableDisk {
    folder: PathBuf,
    /// A shell that thaws the disk when its input closes. It also does so if the test is killed.
    thawing: Option<Child>,
}

impl FreezableDisk {
    /// Whether this machine allows such disks. If not, the test must return, and this has said why.
    pub fn is_possible() -> bool {
        let has_loop_devices = OpenOptions::new().write(true).open("/dev/loop-control").is_ok();
        if !has_loop_devices {
            needs::skip("this user cannot make loop devices");
        }
        has_loop_devices && needs::programs(&["mkfs.ext4", "mount", "fsfreeze"])
    }

    /// Mounts a disk over a folder. The disk begins with a copy of that folder's content.
    ///
    /// # Panics
    /// It cannot be made or mounted.
    pub fn mount_over(folder: &Path) -> Self {
        assert!(
            crate::namespace::is_inside(),
            "a disk is mounted only where nothing of the machine sees it"
        );
        let image = folder.with_extension("ext4");
        run(Command::new("mkfs.ext4")
            .args(["-q", "-d"])
            .arg(folder)
            .arg(&image)
            .arg("2G"));
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(folder));
        Self {
            folder: folder.to_owned(),
            thawing: None,
        }
    }

    /// Makes every write wait, as a backup tool does.
    ///
    /// # Panics
    /// It cannot be frozen.
    pub fn freeze(&mut self) {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", r#"read -r line; exec fsfreeze --unfreeze "$0""#])
            .arg(&self.folder);
        self.thawing = Some(shell.stdin(Stdio::piped()).process_group(0).spawn().expect("a shell"));
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.folder));
    }

    /// Lets the writes continue.
    pub fn thaw(&mut self) {
        // The wait closes the shell's input.
        _ = self.thawing.take().map(|mut shell| shell.wait());
    }
}

impl Drop for FreezableDisk {
    fn drop(&mut self) {
        self.thaw();
        if std::thread::panicking() {
            eprintln!("--- the log on the frozen disk ---");
            _ = Command::new("tail")
                .args(["-n", "80"])
                .arg(self.folder.join("node.log"))
                .status();
        }
        _ = Command::new("umount").arg("--lazy").arg(&self.folder).status();
    }
}

fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}
