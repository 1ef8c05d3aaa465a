//! Reads a run's standard output and standard error, without making the run wait for the disk.

mod handover;
mod last_lines;
mod splitter;

use std::io;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::time::{Duration, SystemTime};

use pando_protocol::ids::{Incarnation, Path};
use rustix::pipe::PipeFlags;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub use self::handover::{OutputPause, SavedOutput};
use self::handover::{PauseRequests, PausedOutput, UnfinishedOutput};
use self::last_lines::LastLines;
use self::splitter::Splitter;
use super::writer::{LinePart, LogBatch, LogWriter};
use crate::task_streams::AttachedOutput;

/// How long the report of an exit waits for the last output to be read and written.
const DRAIN_LIMIT: Duration = Duration::from_millis(100);
/// The longest wait for the output of a run whose client needs all of it, such as a one-off task. The report of the
/// exit waits this long for the last output. If the disk is slow, lines also wait this long before they are dropped.
const AWAITED_LIMIT: Duration = Duration::from_secs(5);
/// A run's pipes are still read for this long after its exit was reported, so that a busy machine loses no lines. The
/// limit is needed because a process outside the run may hold the pipes open forever.
const LINGER: Duration = Duration::from_secs(2);
/// Output without a final line break is written to the log after this time. A pending note about dropped lines is
/// written after the same time.
const FLUSH_AFTER: Duration = Duration::from_secs(1);
const READ_BYTES: usize = 8 << 10;
/// The default capacity of a pipe.
const PIPE_BYTES: usize = 64 << 10;

/// The reading ends of a run's pipes.
#[derive(Debug)]
pub struct Pipes {
    stdout: Receiver,
    stderr: Receiver,
    /// Whether the run writes both streams to `stdout`.
    redirect_stderr: bool,
    is_awaited: bool,
    is_stored: bool,
    attached: Option<AttachedOutput>,
    /// What the previous program of this node had read.
    unfinished: UnfinishedOutput,
    pause: PauseRequests,
}

impl Pipes {
    fn new(stdout: Receiver, stderr: Receiver, redirect_stderr: bool) -> Self {
        Self {
            stdout,
            stderr,
            redirect_stderr,
            is_awaited: false,
            is_stored: true,
            attached: None,
            unfinished: UnfinishedOutput::default(),
            pause: PauseRequests::default(),
        }
    }

    /// Makes both pipes. The writing ends, standard output first, go to the run.
    pub fn make(redirect_stderr: bool) -> io::Result<(Self, Vec<OwnedFd>)> {
        let (stdout, write_stdout) = pipe()?;
        let (stderr, write_stderr) = pipe()?;
        let write_stderr = if redirect_stderr {
            write_stdout.try_clone()?
        } else {
            write_stderr
        };
        Ok((
            Self::new(stdout, stderr, redirect_stderr),
            vec![write_stdout, write_stderr],
        ))
    }

    /// Sets whether a client waits for the whole output. If so, a slow disk slows the run down instead of losing lines.
    pub fn awaited(self, is_awaited: bool) -> Self {
        Self { is_awaited, ..self }
    }

    /// Sets whether the output goes into the log, and its last lines into the report of the exit.
    pub fn stored(self, is_stored: bool) -> Self {
        Self { is_stored, ..self }
    }

    /// Reads all output from a terminal instead.
    pub fn on_terminal(self, screen: Receiver) -> Self {
        Self {
            stdout: screen,
            redirect_stderr: true,
            ..self
        }
    }

    /// Also forwards all output to a client that is connected to the standard streams of this one-off process. If that
    /// client reads slowly, the process is slowed down.
    pub fn attached(self, output: AttachedOutput) -> Self {
        Self {
            attached: Some(output),
            ..self
        }
    }

    /// Drops the pipes of a run that will not start. If a client is waiting for its output, the client sees the end of
    /// the stream.
    pub fn discard(self) {
        self.attached.iter().for_each(|output| output.finish(true));
    }
}

fn pipe() -> io::Result<(Receiver, OwnedFd)> {
    let (read, write) = rustix::pipe::pipe_with(PipeFlags::CLOEXEC)?;
    // This makes only the reading end non-blocking, because the writing end is a separate open file.
    Ok((Receiver::from_owned_fd(read)?, write))
}

/// Copies the output of a run into its log. After `ended` is sent or dropped, it waits until all output is written, but
/// no longer than [`DRAIN_LIMIT`] or [`AWAITED_LIMIT`]. It then returns the last lines of standard error.
pub async fn capture(
    mut pipes: Pipes,
    path: Path,
    incarnation: Incarnation,
    ended: oneshot::Receiver<()>,
    writer: LogWriter,
) -> String {
    let UnfinishedOutput { streams, last_errors } = std::mem::take(&mut pipes.unfinished);
    let (last_errors, reported) = watch::channel(last_errors);
    let is_awaited = pipes.is_awaited;
    let is_stored = pipes.is_stored;
    let attached = pipes.attached.clone();
    let output = RunOutput {
        path,
        incarnation,
        writer,
        streams,
        last_errors,
        is_awaited,
        is_stored,
        attached: attached.clone(),
        lost: 0,
        lost_at: None,
    };
    let copying = tokio::spawn(output.copy(pipes));
    _ = ended.await;
    attached.iter().for_each(AttachedOutput::note_end_of_run);
    _ = timeout(if is_awaited { AWAITED_LIMIT } else { DRAIN_LIMIT }, copying).await;
    if is_stored {
        reported.borrow().text()
    } else {
        String::new()
    }
}

/// Why the reading of a run's pipes has ended.
enum ReadingEnd {
    /// Both pipes have reached their end.
    Complete,
    /// A process outside the run still holds a pipe open.
    Abandoned,
    /// The node hands the pipes over to its next program.
    Paused(oneshot::Sender<PausedOutput>),
}

struct RunOutput {
    path: Path,
    incarnation: Incarnation,
    writer: LogWriter,
    /// Standard output, then standard error.
    streams: [Splitter; 2],
    last_errors: watch::Sender<LastLines>,
    is_awaited: bool,
    is_stored: bool,
    attached: Option<AttachedOutput>,
    /// The number of lines that were dropped because the log writer's queue was full, and that the log does not mention
    /// yet.
    lost: u64,
    lost_at: Option<Instant>,
}

impl RunOutput {
    async fn copy(mut self, mut pipes: Pipes) {
        let is_complete = match self.read_to_the_end(&mut pipes).await {
            ReadingEnd::Complete => true,
            ReadingEnd::Abandoned => false,
            ReadingEnd::Paused(reply) => {
                _ = reply.send(self.pause(pipes));
                return;
            }
        };
        self.attached.iter().for_each(|output| output.finish(is_complete));
        for is_stderr in [false, true] {
            let last = self.streams[usize::from(is_stderr)].finish();
            self.write(is_stderr, last.into_iter().collect()).await;
        }
        _ = timeout(
            if self.is_awaited { AWAITED_LIMIT } else { LINGER },
            self.writer.flush(),
        )
        .await;
        self.report_lost().await;
    }

    async fn read_to_the_end(&mut self, pipes: &mut Pipes) -> ReadingEnd {
        let redirect_stderr = pipes.redirect_stderr;
        let Pipes {
            stdout, stderr, pause, ..
        } = pipes;
        let mut from_stdout = [0; READ_BYTES];
        let mut from_stderr = [0; READ_BYTES];
        let mut stdout_open = true;
        let mut stderr_open = !redirect_stderr;
        let last_errors = self.last_errors.clone();
        let mut abandoned = pin!(async {
            last_errors.closed().await;
            sleep(LINGER).await;
        });
        while stdout_open || stderr_open {
            let oldest = self
                .streams
                .iter()
                .filter_map(Splitter::waiting_since)
                .chain(self.lost_at)
                .min();
            tokio::select! {
                biased;
                () = &mut abandoned => return ReadingEnd::Abandoned,
                reply = pause.next() => return ReadingEnd::Paused(reply),
                () = sleep_until(oldest.unwrap_or_else(Instant::now) + FLUSH_AFTER), if oldest.is_some() => {
                    self.flush_overdue().await;
                }
                length = stderr.read(&mut from_stderr), if stderr_open => {
                    let errors = &from_stderr[..length.unwrap_or(0)];
                    stderr_open = !errors.is_empty();
                    self.last_errors.send_modify(|last| last.push(errors));
                    // Before this standard error is logged, log the standard output that is waiting in its pipe. The
                    // child may have written that output first, and the log should keep the order.
                    self.drain_stdout(stdout, &mut from_stdout).await;
                    self.take(true, errors).await;
                }
                length = stdout.read(&mut from_stdout), if stdout_open => {
                    let output = &from_stdout[..length.unwrap_or(0)];
                    stdout_open = !output.is_empty();
                    if redirect_stderr {
                        self.last_errors.send_modify(|last| last.push(output));
                    }
                    self.take(false, output).await;
                }
            }
        }
        ReadingEnd::Complete
    }

    /// Reads the waiting standard output directly from the pipe, because the runtime may not have noticed yet that it
    /// is readable.
    async fn drain_stdout(&mut self, stdout: &Receiver, buffer: &mut [u8]) {
        for _ in 0..PIPE_BYTES / READ_BYTES {
            let length = rustix::io::read(stdout, &mut *buffer).unwrap_or(0);
            self.take(false, &buffer[..length]).await;
            if length < buffer.len() {
                return;
            }
        }
    }

    async fn take(&mut self, is_stderr: bool, bytes: &[u8]) {
        if let Some(output) = &self.attached {
            output.push(is_stderr, bytes).await;
        }
        let lines = self.streams[usize::from(is_stderr)].push(bytes);
        self.write(is_stderr, lines).await;
        if bytes.len() == READ_BYTES {
            // A child that writes without a pause must not starve the other tasks of this thread.
            tokio::task::yield_now().await;
        }
    }

    async fn flush_overdue(&mut self) {
        for is_stderr in [false, true] {
            let stream = &mut self.streams[usize::from(is_stderr)];
            if stream
                .waiting_since()
                .is_some_and(|since| since.elapsed() >= FLUSH_AFTER)
            {
                let part = stream.flush();
                self.write(is_stderr, part.into_iter().collect()).await;
            }
        }
        self.report_lost().await;
    }

    /// Tells the log writer how many lines were dropped. That number normally goes with the next line of output, but
    /// the child may never write another one.
    async fn report_lost(&mut self) {
        self.write(true, Vec::new()).await;
        if self.lost_at.take().is_some() {
            self.writer.count_lost(&self.path, std::mem::take(&mut self.lost));
        }
    }

    async fn write(&mut self, is_stderr: bool, lines: Vec<LinePart>) {
        if !self.is_stored || (lines.is_empty() && self.lost == 0) {
            return;
        }
        // If a client will read this output from the log, wait for space in the log writer's queue instead of dropping
        // lines. That is not needed if the client gets a direct copy of the output (`attached`).
        if self.is_awaited && self.attached.is_none() && self.lost == 0 {
            _ = timeout(AWAITED_LIMIT, self.writer.wait_for_space()).await;
        }
        let path = self.path.clone();
        let at = SystemTime::now();
        let batch = LogBatch {
            path,
            incarnation: self.incarnation,
            at,
            is_stderr,
            lost: self.lost,
            lines,
        };
        self.lost = self.writer.write(batch).await.err().unwrap_or(0);
        self.lost_at = (self.lost > 0).then(Instant::now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logs::{log_folder, unwritten};

    #[tokio::test(start_paused = true)]
    async fn a_hung_disk_delays_the_end_of_output_capture_by_one_timeout_and_the_lost_lines_are_counted() {
        let data = tempfile::tempdir().unwrap();
        let path = "/shop/web".parse().unwrap();
        let folder = log_folder(data.path(), &path);
        let (writer, _disk) = LogWriter::hung(data.path().into());
        let (pipes, ends) = Pipes::make(false).unwrap();
        rustix::io::write(&ends[0], b"out\n").unwrap();
        rustix::io::write(&ends[1], b"first\nlast, cut").unwrap();
        drop(ends);
        pipes.stderr.readable().await.unwrap();
        let began = Instant::now();
        let ended = oneshot::channel().1;
        assert_eq!(
            capture(pipes, path, Incarnation(1), ended, writer).await,
            "first\nlast, cut"
        );
        assert!(began.elapsed() < DRAIN_LIMIT * 3 / 2);
        sleep(LINGER * 3).await;
        assert_eq!(unwritten::count(&folder), 3);
    }
}
