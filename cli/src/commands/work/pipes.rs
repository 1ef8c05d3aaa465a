//! Reads a handler's standard output and standard error.

use std::collections::VecDeque;
use std::io::Write;
use std::time::Duration;

use pando_protocol::mail::MAX_PAYLOAD;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdout};
use tokio::sync::Semaphore;

use crate::stderr;

/// Last lines of standard error that become the error of a message.
const ERROR_LINES: usize = 20;
/// Most bytes of a line of standard error that are kept.
const ERROR_LINE: usize = 1 << 10;
/// How long output still counts after the handler has exited. A filter such as `tee` ends a moment after its shell.
const LATE_OUTPUT: Duration = Duration::from_millis(250);

/// Limits the finished handlers whose pipes stay open, so that background processes cannot use up the descriptors.
static LEFT_OPEN: Semaphore = Semaphore::const_new(128);

/// Both pipes, and what has been read from them.
pub struct HandlerPipes {
    stdout: ChildStdout,
    /// At most one byte more than a reply may have.
    reply: Vec<u8>,
    reply_room: u64,
    /// Set if no sender waits for the reply.
    log: Option<OutputLog>,
    stderr: ErrorLines,
}

/// Copies standard output into the log of the worker.
#[derive(Default)]
struct OutputLog {
    is_within_line: bool,
}

struct ErrorLines {
    pipe: BufReader<ChildStderr>,
    unfinished: Vec<u8>,
    last: VecDeque<String>,
}

impl HandlerPipes {
    /// Takes the pipes of `child`. Panics if it has none.
    pub fn of(child: &mut Child, is_asked: bool) -> Self {
        let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).expect("piped output");
        let stderr = ErrorLines {
            pipe: BufReader::new(stderr),
            unfinished: Vec::new(),
            last: VecDeque::new(),
        };
        Self {
            stdout,
            reply: Vec::new(),
            reply_room: MAX_PAYLOAD as u64 + 1,
            log: (!is_asked).then(OutputLog::default),
            stderr,
        }
    }

    /// Reads until both pipes are closed. Cancel-safe.
    pub async fn read(&mut self) {
        let stdout = async {
            while let Ok(length @ 1..) = (&mut self.stdout).take(self.reply_room).read_buf(&mut self.reply).await {
                self.reply_room -= length as u64;
                self.log
                    .iter_mut()
                    .for_each(|log| log.write(&self.reply[self.reply.len() - length..]));
            }
            let mut rest = vec![0; 8 << 10];
            while let Ok(length @ 1..) = self.stdout.read(&mut rest).await {
                self.log.iter_mut().for_each(|log| log.write(&rest[..length]));
            }
        };
        tokio::join!(stdout, self.stderr.read());
    }

    /// Returns the reply and the last lines of standard error of a handler that has exited.
    pub async fn finish(mut self) -> (Vec<u8>, String) {
        let is_open = tokio::time::timeout(LATE_OUTPUT, self.read()).await.is_err();
        if !self.stderr.unfinished.is_empty() {
            // The next handler begins a line of its own.
            stderr::pass_on(b"\n");
        }
        self.stderr.end_line();
        self.log
            .iter_mut()
            .filter(|log| log.is_within_line)
            .for_each(|log| log.write(b"\n"));
        let output = (
            std::mem::take(&mut self.reply),
            self.stderr.last.make_contiguous().join("\n"),
        );
        // A background process would die of SIGPIPE if it wrote to a closed pipe.
        if is_open && let Ok(permit) = LEFT_OPEN.try_acquire() {
            self.reply_room = 0;
            tokio::spawn(async move {
                self.read().await;
                drop(permit);
            });
        }
        output
    }
}

impl OutputLog {
    /// A log that cannot be written must not fail the message.
    fn write(&mut self, bytes: &[u8]) {
        let mut stdout = std::io::stdout().lock();
        _ = stdout.write_all(bytes).and_then(|()| stdout.flush());
        self.is_within_line = !bytes.ends_with(b"\n");
    }
}

impl ErrorLines {
    async fn read(&mut self) {
        while let Ok(bytes @ [_, ..]) = self.pipe.fill_buf().await {
            let bytes = bytes.to_vec();
            self.pipe.consume(bytes.len());
            stderr::pass_on(&bytes);
            for byte in bytes {
                self.unfinished.push(byte);
                if byte == b'\n' || self.unfinished.len() == ERROR_LINE {
                    self.end_line();
                }
            }
        }
    }

    /// Remembers the line for the error of the message.
    fn end_line(&mut self) {
        if self.unfinished.is_empty() {
            return;
        }
        let text = String::from_utf8_lossy(&self.unfinished).trim_end().to_owned();
        self.unfinished.clear();

        if self.last.len() == ERROR_LINES {
            self.last.pop_front();
        }
        self.last.push_back(text);
    }
}
