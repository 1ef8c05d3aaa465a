//! Manages the cgroup of one run: its limits, its counters and its removal.
#![expect(clippy::disallowed_methods, reason = "the kernel's own files are on no disk")]

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pando_protocol::cause::ReachedLimit;
use pando_protocol::spec::ResourceLimits;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

use super::{members, write};

/// The folder of a run's cgroup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunCgroup(pub(super) PathBuf);

impl RunCgroup {
    /// Creates the cgroup. A process enters it by writing `0` to the returned file.
    pub fn create(&self, limits: ResourceLimits) -> io::Result<File> {
        fs::create_dir(&self.0)?;
        if let Some(bytes) = limits.memory {
            self.set("memory.max", bytes)?;
            self.set("memory.oom.group", 1)?;
            // Forbid swapping. Ignore an error, because this file is missing if the kernel does not account for swap.
            _ = self.set("memory.swap.max", 0);
        }
        if let Some(millicores) = limits.millicores {
            let quota = u64::from(millicores) * PERIOD_MICROS / 1_000;
            self.set("cpu.max", format!("{quota} {PERIOD_MICROS}"))?;
            // Let the run save up unused CPU time, so that a short peak is not throttled. Ignore an error, because this
            // setting needs Linux 5.14.
            _ = self.set("cpu.max.burst", quota);
        }
        if let Some(processes) = limits.processes {
            self.set("pids.max", processes)?;
        }
        File::options().write(true).open(self.0.join("cgroup.procs"))
    }

    /// Divides the run's cgroup into two child cgroups, which share the run's resource limits. This process moves into
    /// the first. The second is for the container, and its path is returned in the form that runc expects.
    ///
    /// The move is needed because a cgroup that contains processes cannot enable controllers for its children.
    pub(crate) fn split_for_container(&self) -> io::Result<PathBuf> {
        let leaf = self.0.join("runc");
        fs::create_dir(&leaf)?;
        write(&leaf.join("cgroup.procs"), 0)?;
        let below_root = self.0.strip_prefix("/sys/fs/cgroup").map_err(io::Error::other)?;
        Ok(Path::new("/").join(below_root).join("container"))
    }

    /// Whether the kernel has killed a process in this cgroup for lack of memory. The exceeded limit may be that of an
    /// outer cgroup.
    pub(crate) fn had_oom_kill(&self) -> bool {
        self.counter("memory.events", "oom_kill") > Some(0)
    }

    /// The memory limit or the process limit of the run, if the cgroup's event counters show that the run has hit it.
    pub(crate) fn reached(&self, limits: ResourceLimits) -> Option<ReachedLimit> {
        if let Some(memory) = limits.memory
            && self.had_oom_kill()
            && self.counter("memory.events", "oom") > Some(0)
        {
            return Some(ReachedLimit::Memory(memory));
        }
        if let Some(processes) = limits.processes
            && self.counter("pids.events", "max") > Some(0)
        {
            return Some(ReachedLimit::Processes(processes));
        }
        None
    }

    /// The memory that the processes of this cgroup use, in bytes and without inactive page cache, and the CPU time
    /// that they have used so far.
    pub fn usage(&self) -> Option<(u64, Duration)> {
        let current: u64 = fs::read_to_string(self.0.join("memory.current"))
            .ok()?
            .trim()
            .parse()
            .ok()?;
        let memory = current.saturating_sub(self.counter("memory.stat", "inactive_file")?);
        Some((memory, Duration::from_micros(self.counter("cpu.stat", "usage_usec")?)))
    }

    /// The processes in this cgroup and in its descendants.
    pub fn processes(&self) -> Vec<Pid> {
        members(&self.0)
            .into_iter()
            .chain(self.below().flat_map(|below| below.processes()))
            .collect()
    }

    /// Sends SIGKILL to all processes in this cgroup and in its descendants.
    pub fn kill(&self) {
        if self.set("cgroup.kill", 1).is_ok() {
            return;
        }
        // Linux before 5.14 has no `cgroup.kill`, so kill the processes one by one. A listed process may end, and an
        // unrelated one may reuse its id. So open a pidfd for each id first, and signal only those that are still in
        // the cgroup afterwards.
        let pin = |pid| Some((pid, pidfd_open(pid, PidfdFlags::empty()).ok()?));
        let pinned: Vec<_> = self.processes().into_iter().filter_map(pin).collect();
        let inside = self.processes();
        for (_, process) in pinned.iter().filter(|(pid, _)| inside.contains(pid)) {
            _ = pidfd_send_signal(process, Signal::KILL);
        }
    }

    /// Removes the cgroup and returns true if it has no processes. Otherwise this kills the processes and returns
    /// false, without waiting for them.
    pub(crate) fn try_remove(&self) -> bool {
        if self.counter("cgroup.events", "populated") == Some(1) {
            self.kill();
            return false;
        }
        self.below().for_each(|below| _ = below.try_remove());
        _ = fs::remove_dir(&self.0);
        true
    }

    fn below(&self) -> impl Iterator<Item = Self> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries
            .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
            .map(|entry| Self(entry.path()))
    }

    fn set(&self, file: &str, value: impl ToString) -> io::Result<()> {
        write(&self.0.join(file), value).map_err(|error| io::Error::other(format!("{file}: {error}")))
    }

    fn counter(&self, file: &str, name: &str) -> Option<u64> {
        let text = fs::read_to_string(self.0.join(file)).ok()?;
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }
}

/// The kernel's default period for CPU quotas.
const PERIOD_MICROS: u64 = 100_000;
