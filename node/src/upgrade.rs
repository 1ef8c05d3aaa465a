//! The node's part of `pando node upgrade`: it checks the installed program, shuts down, and becomes that program.
//!
//! The process keeps its id, so this works under any service manager and without one.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use pando_protocol::session::Build;
use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::sync::Notify;

use crate::builds;

/// The installed program has this long to check the node's settings.
pub const CHECK_LIMIT: Duration = Duration::from_secs(5);

// Like a signal, the request concerns the whole process.
static REQUEST: Notify = Notify::const_new();
static IS_WANTED: AtomicBool = AtomicBool::new(false);
static DEPARTURES: AtomicUsize = AtomicUsize::new(0);

/// Returns the build of the installed program.
///
/// # Errors
/// Why that program could not run this node. The node keeps running.
pub async fn check() -> Result<Build, String> {
    check_installed().await.map_err(|why| {
        let program = std::env::args_os().next().unwrap_or_default();
        format!("keeps running, because its installed program {} {why}", program.display())
    })
}

/// While this exists, the node tells other voters not to count on it.
#[derive(Debug)]
pub struct UpgradeNotice(());

impl UpgradeNotice {
    /// Announces that the node may stop soon.
    pub fn announce() -> Self {
        DEPARTURES.fetch_add(1, Ordering::SeqCst);
        Self(())
    }

    /// Keeps the announcement until the process ends.
    pub fn confirm(self) {
        std::mem::forget(self);
    }

    /// Begins to switch to the installed program.
    pub fn upgrade(self) {
        self.confirm();
        REQUEST.notify_one();
    }
}

impl Drop for UpgradeNotice {
    fn drop(&mut self) {
        DEPARTURES.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Whether the node is stopping, or is about to.
pub fn is_leaving() -> bool {
    DEPARTURES.load(Ordering::SeqCst) > 0
}

/// Waits for a request to switch programs. The caller must then shut the node down.
pub async fn requested() {
    REQUEST.notified().await;
    IS_WANTED.store(true, Ordering::Relaxed);
}

/// Lets the node exit after its shutdown. Returns whether it would have switched programs.
pub fn cancel() -> bool {
    IS_WANTED.swap(false, Ordering::Relaxed)
}

/// Replaces this process if that was requested. Children inherit `open_files`, the limit that the node started with.
///
/// # Errors
/// The installed program cannot be started.
pub fn switch_if_wanted(open_files: Rlimit) -> io::Result<()> {
    if !cancel() {
        return Ok(());
    }
    tracing::info!("starting the installed program");
    _ = setrlimit(Resource::Nofile, open_files);
    Err(installed("run").exec())
}

async fn check_installed() -> Result<Build, String> {
    let mut command = tokio::process::Command::from(installed("check"));
    let checked = tokio::time::timeout(CHECK_LIMIT, command.stdin(Stdio::null()).kill_on_drop(true).output()).await;
    let output = checked
        .map_err(|_| format!("did not answer within {CHECK_LIMIT:?}: try again"))?
        .map_err(|error| format!("cannot be started: {error}; install it again"))?;
    let Some(build) = serde_json::from_slice::<Build>(&output.stdout).ok().filter(|_| output.status.success()) else {
        let said = String::from_utf8_lossy(&output.stderr);
        let reason = said.lines().find(|line| !line.contains("warning:")).unwrap_or("no message");
        return Err(format!("is older or damaged, or refuses the node's settings ({}): {reason}", output.status));
    };
    if build.rules < builds::own().rules {
        return Err(format!("is older: it knows only version {} of the rules; install a newer build", build.rules));
    }
    Ok(build)
}

/// The command that started this process, with another verb. The name of the program is resolved again, so it leads to
/// a replaced file or along a changed link.
fn installed(verb: &str) -> Command {
    let mut words = std::env::args_os();
    let mut command = Command::new(words.next().unwrap_or_default());
    command.arg(verb).args(words.skip(1));
    command
}
