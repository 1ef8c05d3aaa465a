//! Records whether a service manager should restart the node after a failure.

use std::sync::atomic::{AtomicBool, Ordering};

static IS_FORBIDDEN: AtomicBool = AtomicBool::new(false);

/// Makes a failing node exit with the status that tells its service manager not to start it again.
pub fn forbid_restart() {
    IS_FORBIDDEN.store(true, Ordering::Relaxed);
}

/// Whether [`forbid_restart`] was called.
pub fn is_restart_forbidden() -> bool {
    IS_FORBIDDEN.load(Ordering::Relaxed)
}
