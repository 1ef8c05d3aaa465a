//! Tests that run themselves again in Linux namespaces that they make, so that nothing of the machine is touched and everything
//! is gone when they end. A test can also run itself again in a session of its own.

use std::process::Command;

use crate::cluster::start_in_own_session;
use crate::needs;

/// Set where a test runs in its namespaces.
const INSIDE: &str = "PANDO_TEST_INSIDE";

/// Whether [`run_again`] or [`run_in_own_session`] has started this process.
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE).is_some()
}

/// Runs the test of this name of this program again, in namespaces of these kinds (as `unshare` calls them), and of users where
/// it is not root. The test is skipped if `unshare` is missing or not allowed, or if a network lacks `ip`.
///
/// # Panics
/// The test fails there.
pub fn run_again(test: &str, kinds: &[&str]) {
    if !needs::programs(if kinds.contains(&"--net") { &["unshare", "ip"] } else { &["unshare"] }) {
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
    again.arg(own).args(["--exact", test, "--nocapture", "--include-ignored"]).env(INSIDE, "1");
    let status = again.status().expect("unshare, from util-linux");
    assert!(status.success(), "{status}");
}

/// Runs the test of this name again in a session of its own. Linux divides the processor between sessions, so a test that
/// carries the packets of its nodes would otherwise wait behind all other tests and their clients.
///
/// # Panics
/// The test fails there, or does not exist.
pub fn run_in_own_session(test: &str) {
    let mut again = Command::new(std::env::current_exe().expect("the path of this test"));
    again.args(["--exact", test]).env(INSIDE, "1").env("PANDO_PROGRAMS", crate::programs::folder());
    start_in_own_session(&mut again);
    let output = again.output().expect("this program");
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && stdout.contains(" 1 passed;"), "{stdout}{stderr}");
}

/// A new network has a loopback that is down. It needs `ip`.
///
/// # Panics
/// It cannot be raised.
pub fn raise_loopback() {
    let status = Command::new("ip").args(["link", "set", "lo", "up"]).status().expect("ip, from iproute2");
    assert!(status.success(), "ip link set lo up: {status}");
}
