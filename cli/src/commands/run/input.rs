//! Reads the standard input of `pando run`, which is read only as fast as the task takes it.

use std::collections::VecDeque;
use std::io::{self, IsTerminal, Read};

use pando_protocol::task_streams::CHUNK_BYTES;
use tokio::sync::mpsc;

/// So much input is kept, so that another run of the task can begin with its first byte again.
pub const KEPT_BYTES: usize = 16 << 20;

pub struct TaskInput {
    /// The thread that reads starts only when a task runs, so a refused task takes nothing from the input.
    unstarted: Option<mpsc::Sender<io::Result<Vec<u8>>>>,
    chunks: mpsc::Receiver<io::Result<Vec<u8>>>,
    /// The position of the first kept byte.
    start: u64,
    kept: VecDeque<u8>,
}

impl TaskInput {
    /// Without `is_wanted` the input is empty.
    pub fn new(is_wanted: bool) -> Self {
        let (sender, chunks) = mpsc::channel(4);
        Self {
            unstarted: (is_wanted && !is_in_background()).then_some(sender),
            chunks,
            start: 0,
            kept: VecDeque::new(),
        }
    }

    /// Whether a further run can get all of the input.
    pub fn can_repeat(&self) -> bool {
        self.start == 0
    }

    /// The bytes from a position on, up to which the task has taken the input. They are empty at the end. This is cancel-safe.
    pub async fn bytes_at(&mut self, position: u64) -> io::Result<Vec<u8>> {
        if let Some(sender) = self.unstarted.take() {
            std::thread::Builder::new().spawn(move || read_all(&sender))?;
        }
        let gone = || io::Error::other(format!("only {} MiB of it are kept for a second run", KEPT_BYTES >> 20));
        let mut offset =
            usize::try_from(position.checked_sub(self.start).ok_or_else(gone)?).map_err(io::Error::other)?;
        if offset > KEPT_BYTES || !self.can_repeat() {
            self.kept.drain(..offset.min(self.kept.len()));
            self.start = position;
            offset = 0;
        }
        if offset >= self.kept.len()
            && let Some(chunk) = self.chunks.recv().await
        {
            self.kept.extend(&chunk?);
        }
        while self.kept.len() < offset + CHUNK_BYTES
            && let Ok(chunk) = self.chunks.try_recv()
        {
            self.kept.extend(&chunk?);
        }
        let kept = self.kept.make_contiguous().get(offset..).unwrap_or_default();
        Ok(kept[..kept.len().min(CHUNK_BYTES)].to_vec())
    }
}

/// A background job that reads from its terminal would be suspended.
pub fn is_in_background() -> bool {
    io::stdin().is_terminal()
        && rustix::termios::tcgetpgrp(io::stdin()).is_ok_and(|group| group != rustix::process::getpgrp())
}

fn read_all(chunks: &mpsc::Sender<io::Result<Vec<u8>>>) {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let chunk = match io::stdin().read(&mut buffer) {
            Ok(0) => return,
            Ok(length) => Ok(buffer[..length].to_vec()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            // Another program that shares the input has made it non-blocking.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                std::thread::sleep(std::time::Duration::from_millis(10));
                continue;
            }
            // `nohup` replaces a terminal with a descriptor that cannot be read.
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::BADF.raw_os_error()) => return,
            Err(error) => Err(error),
        };
        // An error is sent again and again, so that no later run can take it for the end of the input.
        if chunks.blocking_send(chunk).is_err() {
            return;
        }
    }
}
