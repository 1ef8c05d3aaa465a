//! Checks the installed program for `pando node upgrade`, shuts the node down, and executes that program.
//!
//! The process keeps its id, so this works under any service manager and without one.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use pando_protocol::session::Build;
use rustix::process::{Resource, Rlimit, setrlimit};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// The installed program has this long to check the node's settings.
pub const CHECK_LIMIT: Duration = Duration::from_secs(5);
/// If this variable is set, `pando-node check` prints no warnings, so its first line on standard error is the error.
pub const CHECK_WITHOUT_WARNINGS: &str = "PANDO_CHECK_WITHOUT_WARNINGS";

/// Whether a node is about to stop, and whether it then switches programs. Clones share that.
#[derive(Debug, Clone, Default)]
pub struct Upgrade(Arc<UpgradeState>);

#[derive(Debug, Default)]
struct UpgradeState {
    request: Notify,
    is_wanted: AtomicBool,
    announcements: AtomicUsize,
    handover: Notify,
    is_handover_forced: AtomicBool,
    guard_build: String,
}

/// What `pando-node check` prints. Nodes of earlier builds read it, so it can only gain fields.
#[derive(Debug, Serialize, Deserialize)]
pub struct CheckedProgram {
    /// The build of the program.
    #[serde(flatten)]
    pub build: Build,
    /// The version of the handover that the program accepts, if any.
    pub handover: Option<u32>,
}

/// What the process does once its node has shut down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterShutdown {
    /// It exits.
    Exit,
    /// It becomes the installed program.
    Switch,
}

/// Returns the build of the installed program.
///
/// The error says why that program could not run this node. The node keeps running.
pub async fn check(running: &Build) -> Result<CheckedProgram, String> {
    check_installed(running).await.map_err(|why| {
        let program = std::env::args_os().next().unwrap_or_default();
        format!(
            "keeps running, because its installed program {} {why}",
            program.display()
        )
    })
}

/// While this exists, the node tells other voters not to count on it.
#[derive(Debug)]
pub struct UpgradeNotice(Upgrade);

impl UpgradeNotice {
    /// Keeps the announcement until the node ends.
    pub fn confirm(self) {
        self.0.0.announcements.fetch_add(1, Ordering::SeqCst);
    }

    /// Begins to switch to the installed program.
    pub fn upgrade(self) {
        self.0.0.request.notify_one();
        self.confirm();
    }
}

impl Drop for UpgradeNotice {
    fn drop(&mut self) {
        self.0.0.announcements.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Upgrade {
    /// The state of a node whose guard has this build.
    pub fn new(guard_build: String) -> Self {
        Self(Arc::new(UpgradeState {
            guard_build,
            ..UpgradeState::default()
        }))
    }

    /// The build of the guard, which stays the same in a handover.
    pub fn guard_build(&self) -> &str {
        &self.0.guard_build
    }

    pub(crate) fn request_handover(&self, force: bool) {
        self.0.is_handover_forced.store(force, Ordering::SeqCst);
        self.0.handover.notify_one();
    }

    /// Waits for a request for a handover, and returns whether it is forced.
    pub(crate) async fn handover_requested(&self) -> bool {
        self.0.handover.notified().await;
        self.0.is_handover_forced.load(Ordering::SeqCst)
    }

    /// Announces that the node may stop soon.
    pub fn announce(&self) -> UpgradeNotice {
        self.0.announcements.fetch_add(1, Ordering::SeqCst);
        UpgradeNotice(self.clone())
    }

    /// Whether the node is stopping, or is about to.
    pub fn is_leaving(&self) -> bool {
        self.0.announcements.load(Ordering::SeqCst) > 0
    }

    /// Waits for a request to switch programs. The caller must then shut the node down.
    pub async fn requested(&self) {
        self.0.request.notified().await;
        self.0.is_wanted.store(true, Ordering::Relaxed);
    }

    /// Lets the node exit after its shutdown. Returns whether it would have switched programs.
    pub fn cancel(&self) -> bool {
        self.0.is_wanted.swap(false, Ordering::Relaxed)
    }

    /// What follows the shutdown.
    pub fn after_shutdown(&self) -> AfterShutdown {
        if self.0.is_wanted.load(Ordering::Relaxed) {
            AfterShutdown::Switch
        } else {
            AfterShutdown::Exit
        }
    }
}

/// Replaces this process if that was requested. Children inherit `open_files`, the limit that the node started with.
pub fn switch_if_wanted(next: AfterShutdown, open_files: Rlimit, flush_log: fn()) -> io::Result<()> {
    if next == AfterShutdown::Exit {
        return Ok(());
    }
    tracing::info!("starting the installed program");
    flush_log();
    _ = setrlimit(Resource::Nofile, open_files);
    Err(installed("run").exec())
}

async fn check_installed(running: &Build) -> Result<CheckedProgram, String> {
    let mut command = tokio::process::Command::from(installed("check"));
    command.env(CHECK_WITHOUT_WARNINGS, "1");
    let checked = tokio::time::timeout(CHECK_LIMIT, command.stdin(Stdio::null()).kill_on_drop(true).output()).await;
    let output = checked
        .map_err(|_| format!("did not answer within {CHECK_LIMIT:?}: try again"))?
        .map_err(|error| format!("cannot be started: {error}; install it again"))?;
    let program = if output.status.success() {
        serde_json::from_slice::<CheckedProgram>(&output.stdout).ok()
    } else {
        None
    };
    let Some(program) = program else {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let reason = stderr.lines().next().unwrap_or("no message");
        return Err(format!(
            "is older or damaged, or refuses the node's settings ({}): {reason}",
            output.status
        ));
    };
    if program.build.rules < running.rules {
        return Err(format!(
            "is older: it knows only version {} of the rules; install a newer build",
            program.build.rules
        ));
    }
    Ok(program)
}

/// The command that started this process, with another subcommand. The name of the program is resolved again, so it
/// finds a replaced file or follows a changed link.
pub fn installed(subcommand: &str) -> Command {
    let mut args = std::env::args_os();
    let mut command = Command::new(args.next().unwrap_or_default());
    command.arg(subcommand).args(args.skip(1));
    command
}
