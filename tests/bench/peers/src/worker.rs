//! Runs this program as a separate worker process that crashes on poison messages.

use std::collections::HashSet;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

/// After so long without a word of the worker it is looked whether all is done.
const LOOK_AFTER: Duration = Duration::from_millis(20);
const MOST_RESTARTS: u32 = 2_000;

/// How far the workers are.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    /// Messages that were handled, each counted once.
    pub handled: u64,
    /// Looks in a row at which this worker had said nothing new.
    pub quiet: u32,
    /// Since the first worker began.
    pub took: Duration,
}

/// Starts this program with `words`, and again at once whenever it died, until `is_done` says so, or for `limit`. It prints the number of
/// each message that it handles. Returns how many were.
///
/// # Errors
/// It does not start, or `is_done` fails.
pub async fn work_and_die(
    words: &[&str],
    limit: Duration,
    mut is_done: impl AsyncFnMut(Progress) -> Result<bool>,
) -> Result<u64> {
    let program = std::env::current_exe().context("where this program is")?;
    let began = Instant::now();
    let mut handled = HashSet::new();
    for _ in 0..=MOST_RESTARTS {
        let mut command = Command::new(&program);
        command
            .args(words)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true);
        let mut worker = command.spawn().context("the worker does not start")?;
        let mut numbers = BufReader::new(worker.stdout.take().context("the worker has no output")?).lines();
        let mut quiet = 0;
        loop {
            match timeout(LOOK_AFTER, numbers.next_line()).await {
                Ok(Ok(Some(number))) => {
                    quiet = 0;
                    handled.insert(number);
                }
                Ok(_) => break,
                Err(_) => {
                    quiet += 1;
                    let progress = Progress {
                        handled: handled.len() as u64,
                        quiet,
                        took: began.elapsed(),
                    };
                    if is_done(progress).await? {
                        worker.kill().await.context("the worker does not end")?;
                        return Ok(progress.handled);
                    }
                }
            }
        }
        worker.wait().await.context("the worker does not end")?;
        if began.elapsed() > limit {
            break;
        }
    }
    Ok(handled.len() as u64)
}
