//! Supervises the program of a container: reports its start, forwards signals, and collects its exit code.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use pando_protocol::spec::Signal;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{DumpableBehavior, Pid, WaitId, WaitIdOptions, waitid};

use super::{CANNOT_START, FAILURE_TAG};
use crate::sys::{self, Fork};

/// The first byte in the reaper's pipe if the program runs.
const STARTED_TAG: u8 = FAILURE_TAG - 1;

/// A container whose program runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StartedContainer {
    /// The process that gets the signals. Only the reaper reaps it, so its id stays valid while the main process lives.
    pub program: Pid,
    /// The signal that takes the place of SIGTERM in a stop.
    pub stop_signal: Signal,
}

impl StartedContainer {
    /// Reads the report that [`Self::attend`] has written.
    pub fn from_report(report: &[u8]) -> Option<Self> {
        let [STARTED_TAG, signal, pid @ ..] = report else {
            return None;
        };
        let pid: i32 = u32::from_ne_bytes(pid.try_into().ok()?).try_into().ok()?;
        Some(Self {
            program: Pid::from_raw(pid)?,
            stop_signal: Signal(*signal),
        })
    }

    /// Reports the start to the reaper, and returns the exit code when the program has ended.
    pub(super) fn attend(self, reaper: Option<OwnedFd>) -> i32 {
        let Ok(signals) = sys::signal_descriptor(&Vec::from_iter(1..=64)) else {
            return CANNOT_START;
        };
        let report = [
            &[STARTED_TAG, self.stop_signal.0][..],
            &self.program.as_raw_nonzero().get().to_ne_bytes(),
        ]
        .concat();
        reaper.into_iter().for_each(|pipe| _ = rustix::io::write(pipe, &report));
        loop {
            if let Some(code) = exit_code(self.program) {
                return code;
            }
            _ = poll(&mut [PollFd::new(&signals, PollFlags::IN)], None);
            for signal in sys::take_signals(&signals)
                .into_iter()
                .filter(|signal| *signal != libc::SIGCHLD)
            {
                _ = sys::signal_process(self.program, signal);
            }
        }
    }
}

/// The exit code of a child that has ended, or 128 plus its signal. The child stays a zombie.
pub(super) fn exit_code(child: Pid) -> Option<i32> {
    match waitid(
        WaitId::Pid(child),
        WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT,
    ) {
        Ok(status) => status.and_then(|status| {
            status
                .exit_status()
                .or(status.terminating_signal().map(|signal| 128 + signal))
        }),
        Err(_) => Some(CANNOT_START),
    }
}

/// Starts an idle process 1 in a new PID namespace, which ends with this process. The kernel shields a process 1 from
/// signals that it does not handle, so Ctrl-C would not end an ordinary command in that place.
pub(super) fn start_first_process() -> io::Result<Pid> {
    let own = File::open("/proc/self/ns/pid")?;
    sys::unshare_pids()?;
    if let Fork::Parent(first) = sys::fork()? {
        rustix::thread::move_into_link_name_space(own.as_fd(), None)?;
        return Ok(first);
    }
    sys::close_descriptors_except(&[]);
    // The container sees this process, and must not reach the files of the node through `/proc/1/root`.
    _ = rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable);
    _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
    // The kernel then reaps the orphans.
    sys::ignore_signals(&[libc::SIGCHLD]);
    loop {
        rustix::event::pause();
    }
}
