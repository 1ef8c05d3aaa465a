//! Simulates slow disks with a preloaded library that delays each fsync of a node.
//!
//! Start the nodes with `Options { prefix: |_| slow_disk::preload(Duration::ZERO), .. }`, and call [`set`] while they run. The
//! library is compiled with `cc`, so begin the test with `if !needs::programs(&["cc"]) { return; }`.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

/// A delay that lasts until [`set`] lowers it.
pub const HANGS: Duration = Duration::from_secs(86_400);

const SOURCE: &str = include_str!("slow_disk.c");

/// The words to put before the command of a node. Each of its fsyncs takes `delay` until [`set`] is called.
pub fn preload(delay: Duration) -> Vec<String> {
    static LIBRARY: OnceLock<PathBuf> = OnceLock::new();
    let library = LIBRARY.get_or_init(compile).display();
    vec![
        "env".into(),
        format!("LD_PRELOAD={library}"),
        format!("FSYNC_DELAY_MS={}", delay.as_millis()),
    ]
}

/// Makes each fsync in and below `folder` take `delay`, including those that wait now. The setting of the nearest folder counts.
///
/// Pass `cluster.root()` for all nodes, or `cluster.folder().join("n1")` for one.
///
/// # Panics
/// If the setting cannot be written.
pub fn set(folder: &Path, delay: Duration) {
    let new = folder.join(".fsync-delay.new");
    fs::write(&new, delay.as_millis().to_string()).expect("the delay is written");
    fs::rename(new, folder.join(".fsync-delay")).expect("the delay is put in place");
}

/// Compiles the library beside the test program, unless an earlier test has done so.
fn compile() -> PathBuf {
    let mut version = DefaultHasher::new();
    SOURCE.hash(&mut version);
    let program = std::env::current_exe().expect("the path of this test");
    let library = program.with_file_name(format!("slow-disk-{:x}.so", version.finish()));
    if !library.exists() {
        let scratch = tempfile::tempdir_in(program.parent().expect("a folder")).expect("a temporary folder");
        fs::write(scratch.path().join("slow.c"), SOURCE).expect("the source is written");
        let words = ["-shared", "-fPIC", "-O1", "-o", "slow.so", "slow.c"];
        let status = Command::new("cc")
            .args(words)
            .current_dir(scratch.path())
            .status()
            .expect("cc runs");
        assert!(status.success(), "cc: {status}");
        fs::rename(scratch.path().join("slow.so"), &library).expect("the library is put in place");
    }
    library
}
