//! Sends the stop signal to the subprocesses of a worker, which its reaper does not signal.
//! The node does that, because only it knows when the handlers have finished, and because the guard may be of an older
//! build.

use std::collections::HashSet;
use std::io;
use std::time::Duration;

use pando_protocol::spec::Signal;
use rustix::process::Pid;

use crate::procfs::{self, Stat};
use crate::{BootTime, sweep, sys};

/// The members of a stopping worker's process group that its reaper does not signal.
#[derive(Debug)]
pub struct SparedProcesses {
    main: Pid,
    reaper: Pid,
    signal: Signal,
    /// Younger processes are left alone, because they may do the worker's cleanup. That also protects a later group
    /// with the same id.
    stop_began: BootTime,
    signalled: HashSet<Pid>,
}

impl SparedProcesses {
    /// The processes of the run with this main process and this reaper.
    pub fn new(main: Pid, reaper: Pid, signal: Signal, stop_began: BootTime) -> Self {
        Self {
            main,
            reaper,
            signal,
            stop_began,
            signalled: HashSet::from([main]),
        }
    }

    /// Signals the topmost processes that have not got the signal. Returns whether there are others below them.
    ///
    /// Those wait, because the reaper signals them if their parents end. Many programs take a second signal as the order
    /// to abort their cleanup.
    pub fn signal_next_level(&mut self) -> io::Result<bool> {
        let mut waiting = self.members()?;
        if waiting.iter().all(|process| process.pid != self.main) {
            // After the end of the main process, the reaper signals its orphans.
            waiting.retain(|process| process.parent != Some(self.reaper));
        }
        waiting.retain(|process| !self.signalled.contains(&process.pid));
        let pids: HashSet<Pid> = waiting.iter().map(|process| process.pid).collect();
        for process in &waiting {
            if process.parent.is_none_or(|parent| !pids.contains(&parent)) {
                self.send(process)?;
                self.signalled.insert(process.pid);
            }
        }
        Ok(!pids.is_subset(&self.signalled))
    }

    /// The living members of the group that are older than the stop.
    fn members(&self) -> io::Result<Vec<Stat>> {
        let mut members = Vec::new();
        for pid in procfs::pids()? {
            if sys::is_in_group(pid, self.main) {
                members.extend(Stat::of(pid)?);
            }
        }
        members.retain(|process| !process.is_dead && latest_start(process) <= self.stop_began);
        Ok(members)
    }

    fn send(&self, process: &Stat) -> io::Result<()> {
        let number = i32::from(self.signal.0);
        match rustix::process::Signal::from_named_raw(number) {
            Some(signal) => sweep::send(process, signal)?,
            // This is a real-time signal. The call fails if the process has just ended.
            None => _ = sys::signal_process(process.pid, number),
        }
        Ok(())
    }
}

/// The end of the clock tick in which a process has started.
fn latest_start(process: &Stat) -> BootTime {
    let millis = (process.started + 1) * 1_000 / rustix::param::clock_ticks_per_second();
    BootTime::after_boot(Duration::from_millis(millis))
}
