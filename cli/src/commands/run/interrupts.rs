//! Handles the signals that ask `pando run` and `pando exec` to stop their task.

use std::{fs, io};

use tokio::signal::unix::{Signal, SignalKind, signal};

pub struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
    /// An ignored SIGHUP is left alone, so that `nohup` works.
    hangup: Option<Signal>,
}

impl Interrupts {
    pub fn catch() -> io::Result<Self> {
        let hangup = if may_ignore_hangup() {
            None
        } else {
            Some(signal(SignalKind::hangup())?)
        };
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup,
        })
    }

    /// Waits for a signal, and returns the exit code that a shell reports for it.
    pub async fn next(&mut self) -> u8 {
        let code = tokio::select! {
            _ = self.interrupt.recv() => 130,
            _ = self.terminate.recv() => 143,
            Some(()) = async { self.hangup.as_mut()?.recv().await } => 129,
        };
        // If a terminal closes, both the shell and the kernel send SIGHUP. The second one must not cancel the stop.
        self.hangup = None;
        code
    }
}

fn may_ignore_hangup() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    // SIGHUP has the lowest bit.
    mask.is_none_or(|mask| mask & 1 != 0)
}
