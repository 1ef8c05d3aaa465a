//! Runs a test again in new Linux namespaces, so that it does not touch the machine and leaves nothing behind.

use std::fs;
use std::process::Command;

use crate::needs;

/// Set where a test runs in its namespaces.
const INSIDE: &str = "PANDO_TEST_INSIDE";

/// Whether [`run_again`] has started this process.
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE).is_some()
}

/// Runs the calling test again, in namespaces of these kinds (as `unshare` calls them), and of users where
/// it is not root. The test is skipped if `unshare` is missing or not allowed, or if a network lacks `ip`.
///
/// # Panics
/// If the test fails there, or does not run.
pub fn run_again(kinds: &[&str]) {
    if !needs::programs(if kinds.contains(&"--net") {
        &["unshare", "ip"]
    } else {
        &["unshare"]
    }) {
        return;
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(kinds).env("PATH", needs::search_path());
        if !rustix::process::geteuid().is_root() {
            command.args(["--user", "--map-root-user"]);
        }
        command
    };
    if !unshare().arg("true").output().is_ok_and(|tried| tried.status.success()) {
        return needs::skip("this machine does not allow unshare to make namespaces");
    }
    let mut again = unshare();
    // The programs are built outside, where cargo finds everything it needs.
    again.env("PANDO_PROGRAMS", crate::programs::folder());
    let own = std::env::current_exe().expect("the path of this test");
    // The harness names each thread after its test.
    let thread = std::thread::current();
    let test = thread.name().expect("the name of the test");
    again
        .arg(own)
        .args(["--exact", test, "--nocapture", "--include-ignored"])
        .env(INSIDE, "1");
    // A process that the test leaves behind would keep a pipe open.
    let log = tempfile::NamedTempFile::new().expect("a temporary file");
    let output = || log.as_file().try_clone().expect("a descriptor");
    let status = again
        .stdout(output())
        .stderr(output())
        .status()
        .expect("unshare, from util-linux");
    let text = String::from_utf8_lossy(&fs::read(log.path()).expect("the output of the test")).into_owned();
    assert!(status.success() && text.contains(" 1 passed;"), "{status}: {text}");
    // The harness would hide that the test has skipped itself.
    text.lines()
        .filter_map(|line| line.split_once(&format!("SKIPPED {test}: ")))
        .for_each(|(_, why)| needs::skip(why));
    print!("{text}");
}

/// A new network has a loopback that is down. It needs `ip`.
///
/// # Panics
/// It cannot be raised.
pub fn raise_loopback() {
    let status = Command::new("ip")
        .args(["link", "set", "lo", "up"])
        .status()
        .expect("ip, from iproute2");
    assert!(status.success(), "ip link set lo up: {status}");
}
