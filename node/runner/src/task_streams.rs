//! Buffers the input and output of attached tasks.
//! These are one-off processes whose standard streams are connected to a client.
//!
//! ```text
//!   client ── Write, Close ──► pipe ──► task ──► pipes ──► capture ──► log
//!          ◄── Read ──────────────── bounded queue ◄─────────┘
//! ```
//!
//! Nothing is dropped. If the queue is full, the capture stops reading, and the task blocks as on any full pipe.

pub(crate) mod terminal;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::task_streams::{CHUNK_BYTES, OutputPiece, StreamStep, TaskCall, TaskReply};
use rustix::pipe::PipeFlags;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe::Sender;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};

use self::terminal::Window;

/// The longest time that a client's request waits for the task to produce output or to accept input.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// The task is slowed down if this many bytes of its output are queued.
const QUEUED_BYTES: usize = 2 * CHUNK_BYTES;
/// The most bytes of output that are queued for a client after its task has ended. It exceeds [`QUEUED_BYTES`] because
/// the queue must then also take what is left in the two pipes, each of which can hold up to 1 MiB.
const LAST_BYTES: usize = QUEUED_BYTES + (3 << 20);
/// The memory that each queued chunk of a task's output takes in addition to its bytes.
const PIECE_OVERHEAD: usize = 64;

/// A shared list of the streams of the attached tasks on this node. Clones refer to the same list.
#[derive(Debug, Clone, Default)]
pub struct TaskBoard(Arc<Mutex<BTreeMap<Incarnation, Arc<TaskStreams>>>>);

#[derive(Debug)]
struct TaskStreams {
    path: Path,
    output: watch::Sender<OutputQueue>,
    input: tokio::sync::Mutex<InputPipe>,
    window: Option<Window>,
    /// Is notified at each request, which shows that the client is still there.
    asked: Notify,
}

#[derive(Debug, Default)]
struct OutputQueue {
    /// The number of the first piece.
    first: u64,
    pieces: VecDeque<OutputPiece>,
    bytes: usize,
    has_run_ended: bool,
    /// `None` while more output may come. Afterwards it says whether both pipes were read to their end.
    is_complete: Option<bool>,
}

#[derive(Debug)]
struct InputPipe {
    pipe: Option<Sender>,
    taken: u64,
}

/// A handle that adds output to the queue of one task. Clones refer to the same queue.
#[derive(Debug, Clone)]
pub struct AttachedOutput(Arc<TaskStreams>);

impl TaskBoard {
    /// Creates the streams of a run, and returns its output handle and its standard input. After the output has ended,
    /// the streams stay until no client has sent a request for `idle_timeout`.
    pub fn open(&self, path: &Path, run: Incarnation, idle_timeout: Duration) -> io::Result<(AttachedOutput, OwnedFd)> {
        let (stdin, pipe) = rustix::pipe::pipe_with(PipeFlags::CLOEXEC)?;
        Ok((
            self.attach(path, run, idle_timeout, Sender::from_owned_fd(pipe)?, None),
            stdin,
        ))
    }

    /// Like [`Self::open`], but for an input that exists already, such as a terminal.
    pub(crate) fn attach(
        &self,
        path: &Path,
        run: Incarnation,
        idle_timeout: Duration,
        input: Sender,
        window: Option<Window>,
    ) -> AttachedOutput {
        let input = InputPipe {
            pipe: Some(input),
            taken: 0,
        }
        .into();
        let streams = Arc::new(TaskStreams {
            path: path.clone(),
            output: Default::default(),
            input,
            window,
            asked: Notify::new(),
        });
        self.runs().insert(run, streams.clone());
        let board = self.clone();
        let shared = streams.clone();
        tokio::spawn(async move {
            _ = shared
                .output
                .subscribe()
                .wait_for(|queue| queue.is_complete.is_some())
                .await;
            shared.input.lock().await.pipe = None;
            while timeout(idle_timeout, shared.asked.notified()).await.is_ok() {}
            board.runs().remove(&run);
        });
        AttachedOutput(streams)
    }

    /// Answers a request of a client.
    pub async fn answer(&self, call: TaskCall) -> TaskReply {
        let streams = self
            .runs()
            .get(&call.incarnation)
            .filter(|streams| streams.path == call.path)
            .cloned();
        let Some(streams) = streams else {
            return TaskReply::Missing;
        };
        streams.asked.notify_one();
        match call.step {
            StreamStep::Read(from) => streams.read(from).await,
            StreamStep::Write(at, bytes) => streams.write(at, &bytes).await,
            StreamStep::Resize(size)
                if streams
                    .window
                    .as_ref()
                    .is_some_and(|window| window.resize(size).is_ok()) =>
            {
                TaskReply::Resized
            }
            StreamStep::Close => {
                streams.input.lock().await.pipe = None;
                TaskReply::InputClosed
            }
            _ => TaskReply::Missing,
        }
    }

    fn runs(&self) -> MutexGuard<'_, BTreeMap<Incarnation, Arc<TaskStreams>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TaskStreams {
    async fn read(&self, from: u64) -> TaskReply {
        self.output.send_modify(|queue| {
            while queue.first < from
                && let Some(piece) = queue.pieces.pop_front()
            {
                queue.first += 1;
                queue.bytes -= weight(&piece);
            }
        });
        let has_news = |queue: &OutputQueue| !queue.pieces.is_empty() || queue.is_complete.is_some();
        let mut changes = self.output.subscribe();
        _ = timeout(ANSWER_WITHIN, changes.wait_for(has_news)).await;
        let queue = changes.borrow();
        let mut bytes = 0;
        match queue.is_complete {
            _ if queue.first != from => TaskReply::Missing,
            Some(true) if queue.pieces.is_empty() => TaskReply::OutputEnded,
            Some(false) if queue.pieces.is_empty() => TaskReply::Missing,
            _ => {
                let fits = |piece: &&OutputPiece| {
                    bytes += weight(piece);
                    bytes < CHUNK_BYTES + weight(piece)
                };
                TaskReply::Output(queue.pieces.iter().take_while(fits).cloned().collect())
            }
        }
    }

    async fn write(&self, at: u64, bytes: &[u8]) -> TaskReply {
        let end = Instant::now() + ANSWER_WITHIN;
        let mut input = self.input.lock().await;
        let InputPipe { pipe, taken } = &mut *input;
        // A repeated request may begin with bytes that the task has already received, so skip those.
        while let Some(open) = pipe
            && let Some(rest) = taken
                .checked_sub(at)
                .and_then(|known| bytes.get(usize::try_from(known).ok()?..))
            && !rest.is_empty()
        {
            match timeout_at(end, open.write(rest)).await {
                Ok(Ok(length)) => *taken += length as u64,
                Ok(Err(_)) => *pipe = None,
                Err(_) => break,
            }
        }
        if pipe.is_some() {
            TaskReply::InputTaken(*taken)
        } else {
            TaskReply::InputClosed
        }
    }
}

impl AttachedOutput {
    /// Queues output of the task as soon as the queue has space.
    pub async fn push(&self, is_stderr: bool, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let may_go_on = |queue: &OutputQueue| queue.bytes < QUEUED_BYTES || queue.has_run_ended;
        _ = self.0.output.subscribe().wait_for(may_go_on).await;
        self.0.output.send_modify(|queue| {
            // Mark the output as incomplete, and queue no more of it. The queue grows this large only if the run has
            // ended and a process outside it keeps writing to its pipes.
            if queue.bytes >= LAST_BYTES {
                queue.is_complete = Some(false);
            }
            if queue.is_complete.is_none() {
                let piece = OutputPiece::new(is_stderr, Bytes::copy_from_slice(bytes));
                queue.bytes += weight(&piece);
                queue.pieces.push_back(piece);
            }
        });
    }

    /// Notes that the processes of the run are gone, so that their last output is queued without waiting for the
    /// client.
    pub fn note_end_of_run(&self) {
        self.0.output.send_modify(|queue| queue.has_run_ended = true);
    }

    /// Ends the output. `is_complete` says whether both pipes were read to their end.
    pub fn finish(&self, is_complete: bool) {
        self.0
            .output
            .send_modify(|queue| _ = queue.is_complete.get_or_insert(is_complete));
    }
}

fn weight(piece: &OutputPiece) -> usize {
    piece.bytes.len() + PIECE_OVERHEAD
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

    fn call(path: &str, step: StreamStep) -> TaskCall {
        TaskCall::new(path.parse().unwrap(), "n1".parse().unwrap(), Incarnation(1), step)
    }

    #[tokio::test]
    async fn a_retried_write_to_the_input_of_a_task_does_not_duplicate_bytes() {
        let board = TaskBoard::default();
        let (output, stdin) = board
            .open(&"/t/a".parse().unwrap(), Incarnation(1), IDLE_TIMEOUT)
            .unwrap();
        let ask = async |step| board.answer(call("/t/a", step)).await;
        for (at, bytes, taken) in [(0, "ab", 2), (0, "ab", 2), (1, "bcd", 4), (9, "x", 4)] {
            assert_eq!(
                ask(StreamStep::Write(at, bytes.into())).await,
                TaskReply::InputTaken(taken)
            );
        }
        ask(StreamStep::Close).await;
        assert_eq!(io::read_to_string(std::fs::File::from(stdin)).unwrap(), "abcd");

        output.push(true, b"\xff").await;
        output.finish(true);
        assert_eq!(
            board.answer(call("/other/a", StreamStep::Read(0))).await,
            TaskReply::Missing
        );
        let first = TaskReply::Output(vec![OutputPiece::new(true, vec![255].into())]);
        for (from, reply) in [
            (0, first.clone()),
            (0, first),
            (1, TaskReply::OutputEnded),
            (0, TaskReply::Missing),
        ] {
            assert_eq!(ask(StreamStep::Read(from)).await, reply);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_holds_the_task_up_and_is_freed_if_nobody_asks() {
        let board = TaskBoard::default();
        let (output, _stdin) = board
            .open(&"/t/a".parse().unwrap(), Incarnation(1), IDLE_TIMEOUT)
            .unwrap();
        output.push(false, &vec![0; QUEUED_BYTES]).await;
        assert!(timeout(IDLE_TIMEOUT * 2, output.push(false, b"x")).await.is_err());
        output.note_end_of_run();
        output.push(false, b"x").await;
        output.finish(false);
        for _ in 0..4 {
            tokio::time::sleep(IDLE_TIMEOUT / 2).await;
            assert!(matches!(
                board.answer(call("/t/a", StreamStep::Read(1))).await,
                TaskReply::Output(_)
            ));
        }
        assert_eq!(
            board.answer(call("/t/a", StreamStep::Read(2))).await,
            TaskReply::Missing
        );
        tokio::time::sleep(IDLE_TIMEOUT * 3).await;
        assert!(board.runs().is_empty());
    }
}
