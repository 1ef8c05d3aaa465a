//! Runs a *probe*, which is the command of an `exec` health check.
//! Keeps the end of its output, and describes its failure.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use pando_node_guard::messages::{EndedHow, RunEnding};
use pando_node_host::threads::Pool;
use pando_protocol::ids::Incarnation;
use pando_protocol::spec::Command;
use rustix::pipe::PipeFlags;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use super::ports::RunPorts;
use super::ready_outcome::ReadyOutcome;
use crate::messages::{Reporter, RunReport};

/// The number of bytes that are kept of a health check's output. They become part of one line in `pando history`.
pub const TAIL_BYTES: usize = 300;
/// The buffer size for reading a health check's output. It equals the default capacity of a pipe, so one read empties
/// the pipe.
const PIPE_BYTES: usize = 64 << 10;

/// The result of a health check. An error is the rest of a sentence that begins with "the check", such as "failed with
/// exit code 1".
pub type CheckResult = Result<(), String>;

/// Starts the health check commands (*probes*) of one run, by sending requests to the task that manages all runs. That
/// task starts a command only after the processes of the run's previous check command are gone.
#[derive(Clone)]
pub struct Prober {
    /// The run.
    pub incarnation: Incarnation,
    /// The channel to the table of runs.
    pub reporter: Reporter,
    /// The ports of the run.
    pub ports: Arc<RunPorts>,
    /// Receives each outcome of the run's readiness check.
    pub ready_outcome: ReadyOutcome,
    /// Lets only one check command of the run execute at a time. A timeout kills whichever command is running, so
    /// without this lock it could kill that of another check.
    pub exclusive: Arc<tokio::sync::Mutex<()>>,
}

impl Prober {
    /// Runs the command of a health check. After `limit`, the command is killed together with its subprocesses.
    pub async fn exec(&self, command: &Command, limit: Duration) -> CheckResult {
        let _lock = self.exclusive.lock().await;
        let (reply, mut answer) = oneshot::channel();
        self.report(RunReport::Probe(command.clone(), reply));
        let answer = match tokio::time::timeout(limit, &mut answer).await {
            Ok(answer) => answer,
            Err(_) => {
                self.report(RunReport::KillProbe);
                answer.await
            }
        };
        answer.unwrap_or_else(|_| Err("could not be started".into()))
    }

    /// Sends a report about this run to the `RunTable`, which tracks all runs of the node. The report is dropped if the
    /// node is shutting down.
    pub fn report(&self, report: RunReport) {
        _ = self.reporter.send((self.incarnation, report));
    }
}

/// A probe that has not started yet.
#[derive(Debug)]
pub struct ProbeRequest {
    /// The command of the check.
    pub command: Command,
    /// Receives the result.
    pub reply: oneshot::Sender<CheckResult>,
}

/// A running probe.
pub struct Probe {
    /// The sequence number of this check command among those of its run.
    pub number: u32,
    /// Receives the result.
    pub reply: oneshot::Sender<CheckResult>,
    output: Arc<ProbeOutput>,
    _reader: AbortOnDropHandle<()>,
}

impl Probe {
    /// Prepares to collect the output of a check command. Also returns the descriptors to use as the command's standard
    /// output and standard error.
    pub fn new(number: u32, reply: oneshot::Sender<CheckResult>) -> io::Result<(Self, Vec<OwnedFd>)> {
        let threads = Pool::Work.handle();
        let _on_them = threads.enter();
        let (read, write) = rustix::pipe::pipe_with(PipeFlags::CLOEXEC)?;
        let output = Arc::new(ProbeOutput {
            pipe: Receiver::from_owned_fd(read)?,
            tail: Mutex::default(),
        });
        let reader = AbortOnDropHandle::new(tokio::spawn(output.clone().follow()));
        Ok((
            Self {
                number,
                reply,
                output,
                _reader: reader,
            },
            vec![write.try_clone()?, write],
        ))
    }

    /// Why the check command failed, or `None` if it succeeded. The text is a sentence without its subject, such as
    /// "did not finish in time".
    pub fn failure(&self, ending: &RunEnding) -> Option<String> {
        let how = match &ending.how {
            EndedHow::Code(0) => return None,
            EndedHow::StartFailed(why) => return Some(format!("could not be started: {why}")),
            EndedHow::Code(code) => format!("failed with exit code {code}"),
            EndedHow::Signal(_) if ending.killed => "did not finish in time".to_owned(),
            EndedHow::Signal(signal) => format!("died of {signal}"),
            EndedHow::ReaperLost => "lost its reaper".to_owned(),
        };
        let output = self.output.last_lines();
        Some(if output.is_empty() {
            how
        } else {
            format!("{how}: {output}")
        })
    }
}

struct ProbeOutput {
    pipe: Receiver,
    tail: Mutex<Vec<u8>>,
}

impl ProbeOutput {
    /// Keeps reading the output pipe, so that a check command with much output does not block.
    async fn follow(self: Arc<Self>) {
        while self.pipe.readable().await.is_ok() {
            match self.pipe.try_io(|| self.read()) {
                Ok(1..) => tokio::task::yield_now().await,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                _ => return,
            }
        }
    }

    fn read(&self) -> io::Result<usize> {
        let mut tail = self.tail.lock().unwrap_or_else(PoisonError::into_inner);
        tail.reserve(PIPE_BYTES);
        let length = rustix::io::read(&self.pipe, rustix::buffer::spare_capacity(&mut tail))?;
        let surplus = tail.len().saturating_sub(TAIL_BYTES);
        tail.drain(..surplus);
        Ok(length)
    }

    /// The end of the check command's output, as one line. The command must have ended.
    fn last_lines(&self) -> String {
        // Read once more, because the background task may not have seen the last bytes in the pipe yet.
        _ = self.read();
        let tail = self.tail.lock().unwrap_or_else(PoisonError::into_inner);
        let cut = if tail.len() == TAIL_BYTES { "…" } else { "" };
        format!("{cut}{}", in_one_line(&tail))
    }
}

/// The output of a check as one line of text.
pub fn in_one_line(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let lines: Vec<&str> = text
        .split(['\n', '\r'])
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    lines.join(" | ").replace(char::is_control, " ")
}
