//! The sentinel kills the remaining processes of all children if node, guard and reapers are killed together.
//!
//! It is a shell, so a command that kills all Pando processes by name or by program file does not hit it. It reads
//! from a pipe that node, guard and reapers keep open. A line means that nothing is left, and the sentinel exits.
//! If the pipe closes without a line, the sentinel runs `pando-node sweep`.

use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use tokio::process::Command;
use tokio::task::JoinHandle;

use super::sweep::MARK_FILE;
use super::{GuardLock, LockError, mark, say, sweep};

/// The paths come from the environment, so that a search for Pando's name in command lines does not find the shell.
const SCRIPT: &str = r#"trap '' HUP INT QUIT TERM; read -r line || exec "$PROGRAM" sweep "$DATA""#;
/// A dying process may close the pipe a moment before it releases the lock.
const LOCK_LIMIT: Duration = Duration::from_secs(1);
/// The pause before a killed sentinel is replaced.
const RESTART_DELAY: Duration = Duration::from_millis(100);
/// How long the node waits for a dismissed sentinel to exit.
const EXIT_LIMIT: Duration = Duration::from_secs(1);

/// The node's handle to its sentinel.
#[derive(Debug)]
pub(crate) struct Sentinel {
    pipe: PipeWriter,
    task: JoinHandle<()>,
}

impl Sentinel {
    /// Starts the sentinel of a data folder. The guard must have a copy of the writing end as its standard output.
    pub(crate) fn start(program: PathBuf, data: PathBuf, (input, pipe): (PipeReader, PipeWriter)) -> Self {
        let task = tokio::spawn(async move {
            if let Err(error) = keep_running(&program, &data, &input).await {
                tracing::warn!(
                    %error,
                    "cannot start /bin/sh as the sentinel: if node, guard and reapers are killed together, \
                     subprocesses of children run until the node starts again"
                );
            }
        });
        Self { pipe, task }
    }

    /// Ends the sentinel. No process of a child may be left.
    pub(crate) async fn end(self) {
        dismiss(&self.pipe);
        _ = tokio::time::timeout(EXIT_LIMIT, self.task).await;
    }
}

async fn keep_running(program: &Path, data: &Path, input: &PipeReader) -> io::Result<()> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", SCRIPT, "sentinel"]).env_clear().env("PROGRAM", program).env("DATA", data);
    shell.stdin(input.try_clone()?).stdout(Stdio::null()).process_group(0);
    while shell.status().await?.code().is_none() {
        tokio::time::sleep(RESTART_DELAY).await;
    }
    Ok(())
}

/// Tells the sentinel that no process of a child is left.
pub(super) fn dismiss(pipe: impl AsFd) {
    // This fails only if the sentinel is gone already.
    let _ = rustix::io::write(pipe, b"\n");
}

/// Runs `pando-node sweep DATA`. It kills nothing while a node or guard uses the data folder.
pub(crate) fn main(data: &Path) -> ExitCode {
    let (text, code) = match sweep_folder(data) {
        Ok(0) => return ExitCode::SUCCESS,
        Ok(killed) => {
            (format!("the node and its guard are gone; leftover processes killed: {killed}"), ExitCode::SUCCESS)
        }
        Err(error) => (format!("{error:#}"), ExitCode::FAILURE),
    };
    say(&format!("pando-node sweep: {text}\n"));
    code
}

fn sweep_folder(data: &Path) -> anyhow::Result<usize> {
    anyhow::ensure!(data.join(MARK_FILE).exists(), "{data:?} is not the data folder of a node");
    let _lock = match GuardLock::acquire(data, LOCK_LIMIT) {
        // The next node process was faster, and it sweeps by itself.
        Err(LockError::Held { .. }) => return Ok(0),
        lock => lock?,
    };
    Ok(sweep(&mark(data)?)?)
}
