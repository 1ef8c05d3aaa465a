//! Builds and finds the programs under test, with the same profile as the test.

use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, OnceLock};

/// The folder with `pando`, `pando-node` and the example programs. They are those of `cargo build`, in the profile of this test. If
/// they are up to date, this costs only a moment. `PANDO_PROGRAMS` names another folder, and nothing is built then.
///
/// # Panics
/// Where they cannot be built.
pub fn folder() -> PathBuf {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    let named = OTHER
        .lock()
        .expect("a lock")
        .clone()
        .or_else(|| std::env::var_os("PANDO_PROGRAMS").map(PathBuf::from));
    named.unwrap_or_else(|| FOLDER.get_or_init(build).clone())
}

/// The folder with `pando` and `pando-node` of a release, such as `0.8`.
///
/// # Panics
/// If `PANDO_RELEASES` is not set.
pub fn of_release(number: &str) -> PathBuf {
    let releases = std::env::var_os("PANDO_RELEASES").expect("PANDO_RELEASES is not set: run `.ci/long upgrades`");
    PathBuf::from(releases).join(number)
}

/// Makes [`folder`] give the programs of another build in this whole process. `None` ends that.
pub fn use_other(folder: Option<PathBuf>) {
    *OTHER.lock().expect("a lock") = folder;
}

static OTHER: Mutex<Option<PathBuf>> = Mutex::new(None);

/// A program of this package, for the benchmark. `cargo run` builds only the program that it runs.
///
/// # Panics
/// Where it cannot be built.
pub fn helper(name: &str) -> PathBuf {
    static BUILT: OnceLock<()> = OnceLock::new();
    BUILT.get_or_init(|| cargo_build(&["--workspace", "--bin", "stamp", "--bin", "witness"]));
    profile_folder().join(name)
}

/// The clients of the peers that the benchmark measures Pando beside. They are a package of their own, so that none of their
/// dependencies is one of Pando's, and always built in release. The first time takes some minutes.
///
/// # Panics
/// Where they cannot be built.
pub fn clients_of_peers() -> PathBuf {
    static BUILT: OnceLock<()> = OnceLock::new();
    let folder = profile_folder().join("peers");
    BUILT.get_or_init(|| {
        let place = folder.to_str().expect("a path that is text");
        cargo(&[
            "build",
            "--release",
            "--locked",
            "--manifest-path",
            "tests/bench/peers/Cargo.toml",
            "--target-dir",
            place,
        ]);
    });
    folder.join("release")
}

fn build() -> PathBuf {
    cargo_build(&[]);
    profile_folder()
}

fn profile_folder() -> PathBuf {
    // A program is in target/<profile>, and a test is in target/<profile>/build/<package>/<hash>/out.
    let own = std::env::current_exe().expect("the path of this test");
    let folder = own.parent().expect("target/<profile>");
    let levels = if folder.ends_with("out") { 4 } else { 0 };
    folder.ancestors().nth(levels).expect("target/<profile>").to_owned()
}

fn cargo_build(what: &[&str]) {
    let profile = if profile_folder().ends_with("release") {
        "release"
    } else {
        "dev"
    };
    cargo(&[&["build", "--quiet", "--profile", profile], what].concat());
}

fn cargo(words: &[&str]) {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(words);
    cargo.current_dir(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(".."));
    // What cargo tells a test of its package is no setting of this build: a build script that looks at it would run again, and
    // all that needs it be built anew, with each switch from the tests to their programs and back.
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_of_package(&name.to_string_lossy())) {
        cargo.env_remove(name);
    }
    // `.ci/tests` sets this for the test harness alone. Build scripts look at it too.
    cargo.env_remove("RUSTC_BOOTSTRAP");
    let status = cargo.status().expect("cargo runs");
    assert!(status.success(), "this fails: cargo {}", words.join(" "));
}

fn is_of_package(variable: &str) -> bool {
    [
        "CARGO_PKG_",
        "CARGO_MANIFEST_",
        "CARGO_BIN_",
        "CARGO_CRATE_NAME",
        "CARGO_PRIMARY_PACKAGE",
    ]
    .iter()
    .any(|start| variable.starts_with(start))
}
