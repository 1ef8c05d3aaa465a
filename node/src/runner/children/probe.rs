//! One run of a readiness probe: keeps the end of its output, and says why it failed.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, PoisonError};

use rustix::pipe::PipeFlags;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use crate::guard::words::{EndedHow, RunEnding};
use crate::threads::Pool;

/// How much of a probe's output is kept. It becomes part of one line in `history`.
const TAIL_BYTES: usize = 300;
/// The default capacity of a pipe, so one read empties it.
const PIPE_BYTES: usize = 64 << 10;

/// A running probe.
pub struct Probe {
    /// Its number among the probes of the run.
    pub number: u32,
    /// Receives whether the probe exited with 0.
    pub reply: oneshot::Sender<bool>,
    output: Arc<ProbeOutput>,
    _reader: AbortOnDropHandle<()>,
}

impl Probe {
    /// Returns the probe, and the descriptors for its standard output and standard error.
    pub fn new(number: u32, reply: oneshot::Sender<bool>) -> io::Result<(Self, Vec<OwnedFd>)> {
        let threads = Pool::Work.handle();
        let _on_them = threads.enter();
        let (read, write) = rustix::pipe::pipe_with(PipeFlags::CLOEXEC)?;
        let output = Arc::new(ProbeOutput { pipe: Receiver::from_owned_fd(read)?, tail: Mutex::default() });
        let reader = AbortOnDropHandle::new(tokio::spawn(output.clone().follow()));
        Ok((Self { number, reply, output, _reader: reader }, vec![write.try_clone()?, write]))
    }

    /// Why the probe failed, as the rest of a sentence that begins with "the probe". `None` if it succeeded.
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
        Some(if output.is_empty() { how } else { format!("{how}: {output}") })
    }
}

struct ProbeOutput {
    pipe: Receiver,
    tail: Mutex<Vec<u8>>,
}

impl ProbeOutput {
    /// Keeps the pipe empty, so that a probe with much output does not block.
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

    /// The end of the output as one line. The probe must have ended.
    fn last_lines(&self) -> String {
        // The reading task may not have seen the last bytes yet.
        _ = self.read();
        let tail = self.tail.lock().unwrap_or_else(PoisonError::into_inner);
        let text = String::from_utf8_lossy(&tail);
        let lines: Vec<&str> = text.split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty()).collect();
        let cut = if tail.len() == TAIL_BYTES { "…" } else { "" };
        format!("{cut}{}", lines.join(" | ").replace(char::is_control, " "))
    }
}
