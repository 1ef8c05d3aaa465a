//! Tracks a child process of the node by its id alone, so that the node can still wait for it after an `exec`.

use std::io;
use std::process::Command;

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, waitpid};
use tokio::signal::unix::{SignalKind, signal};

/// A child of this process. No other process can get its id until [`Self::wait`] has returned.
#[derive(Debug)]
pub struct OwnChild(Option<Pid>);

impl OwnChild {
    /// Starts a process.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        Ok(Self::adopt(command.spawn()?.id()))
    }

    /// Takes over a child for which nobody has waited yet.
    pub fn adopt(id: u32) -> Self {
        Self(i32::try_from(id).ok().and_then(Pid::from_raw))
    }

    /// The process id, unless the process is known to have ended.
    pub fn id(&self) -> Option<u32> {
        self.0.map(|pid| pid.as_raw_nonzero().get().unsigned_abs())
    }

    /// Sends SIGKILL, unless the process is known to have ended.
    pub fn kill(&self) {
        if let Some(pid) = self.0 {
            _ = kill_process(pid, Signal::KILL);
        }
    }

    /// Waits for the end of the process. This is cancel-safe.
    pub async fn wait(&mut self) -> io::Result<WaitStatus> {
        let pid = self.0.ok_or(io::ErrorKind::NotFound)?;
        let mut endings = signal(SignalKind::child())?;
        loop {
            if let Some(ended) = waitpid(Some(pid), WaitOptions::NOHANG).transpose() {
                self.0 = None;
                return Ok(ended?.1);
            }
            endings.recv().await;
        }
    }
}
