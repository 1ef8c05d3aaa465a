//! The sentinel kills the remaining processes of all children if the guard is killed together with node and reapers.
//!
//! The sentinel is a shell, so a command that kills all Pando processes by name or by program file does not hit it. It
//! reads from a pipe that the guard keeps open. If it reads a line, no process is left, and it exits. If the pipe
//! closes without a line, the sentinel runs `pando-node sweep`.
//!
//! Only the guard, which uses no disk, holds the pipe open. A killed process keeps its descriptors while one of its
//! threads hangs on a disk, so any other holder could keep the pipe from closing.
//!
//! Such a process would also keep the lock of the data folder, so the sentinel does not wait for that lock. It holds a
//! copy of the lock from its start, which keeps the next node process from starting children during the cleanup.

use std::io::{self, PipeReader};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::marks::MARK_FILE;
use super::{GuardLock, LockError, OwnChild, mark, sweep, write_stderr};

/// The script of the sentinel, a shell that kills leftover processes if the guard dies. The paths come from environment
/// variables, so the shell's command line does not contain Pando's name, and `pkill -f pando` spares it.
const SCRIPT: &str = r#"trap '' HUP INT QUIT TERM; read -r line || exec "$PROGRAM" sweep "$DATA""#;
/// The environment variable through which the cleanup shell (the sentinel) passes the data folder's random id to
/// `pando-node sweep`. That command kills all processes that are tagged with the id.
///
/// If the variable is set, the command does not lock the data folder, because it has inherited the held lock from the
/// shell.
const SENTINEL_MARK: &str = "SENTINEL_MARK";
/// How long `pando-node sweep` waits for the lock of the data folder if a user has started it by hand. A dying process
/// may hold the lock for a moment.
const LOCK_LIMIT: Duration = Duration::from_secs(1);
/// The pause before a killed sentinel is replaced.
const RESTART_DELAY: Duration = Duration::from_millis(100);
/// How long the node waits for its cleanup shell (the sentinel) to exit, after the guard has ended or after the node
/// has sent SIGKILL to the shell.
const EXIT_LIMIT: Duration = Duration::from_secs(1);

/// The node's handle to its sentinel, a shell that kills leftover processes if the guard dies. The sentinel keeps
/// running if the handle is dropped.
#[derive(Debug)]
pub struct Sentinel {
    task: JoinHandle<()>,
    kill: CancellationToken,
    id: watch::Receiver<Option<u32>>,
}

impl Sentinel {
    /// Starts the sentinel, a shell that kills the leftover processes of this data folder if `pipe` closes
    /// unexpectedly. The guard must have the only writing end of `pipe`, as its standard output.
    ///
    /// `running` is the id of a sentinel that the previous program of this process has started. The new sentinel
    /// replaces it, because the file of that program may be deleted.
    pub fn start(
        program: &Path,
        data: &Path,
        mark: &str,
        pipe: PipeReader,
        lock: OwnedFd,
        running: Option<u32>,
        runtime: &Handle,
    ) -> Self {
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", SCRIPT, "sentinel"])
            .env_clear()
            .env("PROGRAM", program)
            .env("DATA", data);
        shell.env(SENTINEL_MARK, mark).stdin(pipe).stdout(lock).process_group(0);
        let kill = CancellationToken::new();
        let (current, id) = watch::channel(running);
        let running = keep_running(shell, current, kill.clone());
        let task = runtime.spawn(async {
            if let Err(error) = running.await {
                tracing::warn!(
                    %error,
                    "cannot start /bin/sh as the sentinel: if node, guard and reapers are killed together, \
                     subprocesses of children run until the node starts again"
                );
            }
        });
        Self { task, kill, id }
    }

    /// The process id of the sentinel, if it runs.
    pub fn id(&self) -> Option<u32> {
        *self.id.borrow()
    }

    /// Waits for the sentinel to exit after the guard has ended, and kills it if that takes too long.
    pub async fn end(mut self) {
        if tokio::time::timeout(EXIT_LIMIT, &mut self.task).await.is_err() {
            self.kill().await;
        }
    }

    /// Kills the sentinel, which closes its copy of the data folder's lock. The node must then kill any leftover
    /// processes itself.
    pub async fn kill(self) {
        self.kill.cancel();
        _ = tokio::time::timeout(EXIT_LIMIT, self.task).await;
    }
}

async fn keep_running(mut shell: Command, id: watch::Sender<Option<u32>>, kill: CancellationToken) -> io::Result<()> {
    let previous = id.borrow().map(OwnChild::adopt);
    let mut first = match previous {
        Some(previous) => Some(replace(previous, &mut shell).await),
        None => None,
    };
    while first.is_some() || !kill.is_cancelled() {
        let mut sentinel = match first.take() {
            Some(sentinel) => sentinel,
            None => OwnChild::spawn(&mut shell)?,
        };
        id.send_replace(sentinel.id());
        let Some(status) = kill.run_until_cancelled(sentinel.wait()).await else {
            sentinel.kill();
            return sentinel.wait().await.map(drop);
        };
        id.send_replace(None);
        if status.is_ok_and(|status| status.exit_status().is_some()) {
            break;
        }
        kill.run_until_cancelled(tokio::time::sleep(RESTART_DELAY)).await;
    }
    Ok(())
}

/// Starts a new sentinel before it kills the previous one, so that one always watches. The previous one stays if no
/// shell can start.
async fn replace(mut previous: OwnChild, shell: &mut Command) -> OwnChild {
    let Ok(next) = OwnChild::spawn(shell) else {
        return previous;
    };
    previous.kill();
    _ = previous.wait().await;
    next
}

/// Tells the cleanup shell (the sentinel) that no process of a child is left, so that it exits without searching for
/// any.
pub(super) fn dismiss(pipe: impl AsFd) {
    // This fails only if the sentinel is gone already.
    let _ = rustix::io::write(pipe, b"\n");
}

/// Runs `pando-node sweep DATA`, which kills the leftover processes of a dead node's children. If a user starts it by
/// hand, it kills nothing while a node or guard uses the data folder.
pub fn main(data: &Path) -> ExitCode {
    let (text, code) = match sweep_folder(data) {
        Ok(0) => return ExitCode::SUCCESS,
        Ok(killed) => (
            format!("the guard is gone; leftover processes killed: {killed}"),
            ExitCode::SUCCESS,
        ),
        Err(error) => (format!("{error:#}"), ExitCode::FAILURE),
    };
    write_stderr(&format!("pando-node sweep: {text}\n"));
    code
}

#[expect(clippy::disallowed_methods, reason = "in a process of its own")]
fn sweep_folder(data: &Path) -> anyhow::Result<usize> {
    if let Ok(mark) = std::env::var(SENTINEL_MARK) {
        return Ok(sweep(&mark)?);
    }
    anyhow::ensure!(
        data.join(MARK_FILE).exists(),
        "{data:?} is not the data folder of a node"
    );
    let _lock = match GuardLock::acquire_existing(data, LOCK_LIMIT) {
        // A node already holds the lock of the data folder. It kills leftover processes itself when it starts.
        Err(LockError::Held { .. }) => return Ok(0),
        lock => lock?,
    };
    Ok(sweep(&mark(data)?)?)
}
