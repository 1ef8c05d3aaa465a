//! Copies the log of a task to standard output and standard error.
//! This serves a cluster that is too old for attached tasks.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Duration;

use futures_util::FutureExt;
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::logs::{LogPositions, LogReadOptions, LogRequest, LogResume};
use pando_protocol::message::{Item, LogLine};
use pando_protocol::safe_text;
use tokio::time::{Instant, sleep};

use crate::connection::Connection;
use crate::exit::Failure;
use crate::{output, stderr};

/// After a failure, the last lines are asked for again for so long.
pub const RETRY_LIMIT: Duration = Duration::from_secs(10);
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// Lines that have arrived together are printed together, up to this many.
const PRINTED_AT_ONCE: usize = 256;

pub struct TaskOutput<'c> {
    connection: &'c Connection,
    path: Path,
    /// How far the log on each node has been printed.
    positions: BTreeMap<NodeName, LogPositions>,
    /// Whether lines of the task were not printed, or not as the task wrote them.
    pub has_gap: bool,
}

impl<'c> TaskOutput<'c> {
    pub fn new(connection: &'c Connection, path: Path) -> Self {
        Self {
            connection,
            path,
            positions: BTreeMap::new(),
            has_gap: false,
        }
    }

    /// Prints the new lines of a running task, and returns whether there were any.
    pub async fn print_new(&mut self, node: &NodeName) -> Result<bool, Failure> {
        let before = self.positions.clone();
        self.copy(node, false).await?;
        Ok(before != self.positions)
    }

    /// Prints the remaining lines of a task that is over, or warns that they are missing.
    pub async fn print_rest(&mut self, node: &NodeName) -> Result<(), Failure> {
        let mut first_failure = None;
        while !self.copy(node, true).await? {
            if first_failure.get_or_insert_with(Instant::now).elapsed() > RETRY_LIMIT {
                let path = &self.path;
                stderr::eprint_message(format_args!(
                    "pando: the last lines may be missing: try `pando logs {path}` when {node} answers again"
                ));
                self.has_gap = true;
                break;
            }
            sleep(ASK_AGAIN).await;
        }
        Ok(())
    }

    /// Returns whether the node has sent its log to the end.
    async fn copy(&mut self, node: &NodeName, is_last: bool) -> Result<bool, Failure> {
        let positions = self.positions.entry(node.clone()).or_default();
        let resume = LogResume {
            positions: [(node.clone(), positions.clone())].into(),
            began: Duration::ZERO,
            tail: 0,
        };
        let options = LogReadOptions {
            resume: Some(resume),
            node: Some(node.clone()),
            ..LogReadOptions::default()
        };
        let request = LogRequest {
            path: self.path.clone(),
            tail: 0,
            follow: false,
            options,
        };
        let Ok(mut items) = self.connection.stream(request.into()).await else {
            return Ok(false);
        };
        let mut lines = Vec::new();
        let mut notes = Vec::new();
        let mut has_answered = false;
        loop {
            let item = match (lines.len() < PRINTED_AT_ONCE)
                .then(|| items.next().now_or_never())
                .flatten()
            {
                Some(item) => item,
                None => {
                    print(std::mem::take(&mut lines)).await?;
                    items.next().await
                }
            };
            match item {
                Ok(Some(Item::Log(line))) => {
                    // A note before a line is about a gap. Later rounds repeat or make up for any other.
                    self.has_gap |= !notes.is_empty();
                    warn(&mut notes);
                    if line.line.contains(char::REPLACEMENT_CHARACTER) && !std::mem::replace(&mut self.has_gap, true) {
                        stderr::eprint_message(
                            "pando: bytes that are not UTF-8 were replaced: upgrade the cluster for exact output",
                        );
                    }
                    positions.extend(line.position.map(|position| (self.path.clone(), position)));
                    lines.push(line);
                }
                Ok(Some(Item::Note(note))) => notes.push(note),
                Ok(Some(_)) => has_answered = true,
                end @ (Ok(None) | Err(_)) => {
                    print(lines).await?;
                    let is_complete = has_answered && end.is_ok();
                    if is_complete && is_last {
                        warn(&mut notes);
                    }
                    return Ok(is_complete);
                }
            }
        }
    }
}

fn warn(notes: &mut Vec<String>) {
    notes
        .drain(..)
        .for_each(|note| stderr::eprint_message(format_args!("pando: {note}")));
}

/// Another thread waits for a slow reader such as a pager, so that this one keeps renewing the task.
async fn print(lines: Vec<LogLine>) -> Result<(), Failure> {
    if lines.is_empty() {
        return Ok(());
    }
    let write = move || {
        for same in lines.chunk_by(|one, next| one.is_stderr == next.is_stderr) {
            match same[0].is_stderr {
                true => stderr::pass_on(text(same, io::stderr().is_terminal()).as_bytes()),
                false => output::emit_unfiltered(text(same, io::stdout().is_terminal()).as_bytes())?,
            }
        }
        Ok(())
    };
    tokio::task::spawn_blocking(write).await.map_err(Failure::failed)?
}

fn text(lines: &[LogLine], is_for_terminal: bool) -> String {
    let text: String = lines
        .iter()
        .flat_map(|line| [line.line.as_str(), if line.continues { "" } else { "\n" }])
        .collect();
    if is_for_terminal {
        safe_text::lines(&text, output::allows_colour()).into_owned()
    } else {
        text
    }
}
