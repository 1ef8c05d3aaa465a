//! Skips a test if a program that it needs is missing. In the gate, the test fails instead.

use std::io::Write;
use std::path::PathBuf;

/// Whether all of these programs are installed. If not, the test must return, and this has said why.
pub fn programs(names: &[&str]) -> bool {
    let folders: Vec<PathBuf> = std::env::split_paths(&search_path()).collect();
    let is_missing = |name: &&str| !folders.iter().any(|folder| folder.join(name).is_file());
    let missing: Vec<&str> = names.iter().copied().filter(is_missing).collect();
    if !missing.is_empty() {
        skip(&format!("{} is not installed", missing.join(" and ")));
    }
    missing.is_empty()
}

/// The `PATH` with the folders of system programs, which Debian leaves out for ordinary users.
pub fn search_path() -> String {
    format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default())
}

/// Says that the calling test is skipped.
///
/// # Panics
/// If `PANDO_NO_SKIP` is set, as it is in the gate.
pub fn skip(why: &str) {
    assert!(
        std::env::var_os("PANDO_NO_SKIP").is_none(),
        "this test may not be skipped here, but {why}"
    );
    // The harness would hide what `eprintln!` writes.
    _ = writeln!(
        std::io::stderr(),
        "SKIPPED {}: {why}",
        std::thread::current().name().unwrap_or("a test")
    );
}
