//! Finds and kills the processes that a dead guard left behind, which is called a *sweep*.
//! They are recognized by the [mark](crate::marks) that all processes of a node's children carry.
//!
//! No process id is stored, so a reused id or a reboot cannot make a sweep kill an unrelated process.

use std::collections::HashSet;
use std::io;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal};

use super::procfs::{self, Stat};
use crate::cgroups::RunCgroup;
use crate::marks::{MARK_VARIABLE, limit_of};

/// How long a sweep tries to kill leftover processes before it reports them as unkillable.
const SWEEP_LIMIT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(2);

/// The reason why a sweep failed.
#[derive(Debug, thiserror::Error)]
pub enum SweepError {
    /// `/proc` cannot be read.
    #[error("cannot search /proc for processes that an earlier run left")]
    Proc(#[source] io::Error),
    /// Some processes survived SIGKILL.
    #[error(
        "processes {pids:?} of an earlier run did not end within {SWEEP_LIMIT:?} of SIGKILL: end them, or restart the \
         machine, before this node runs again"
    )]
    Left {
        /// The ids of the surviving processes.
        pids: Vec<i32>,
    },
}

/// Kills all processes that carry `mark`, the random id of a node's data folder, and their descendants. Blocks until
/// they are gone, and returns their number. Call this only while holding the [`super::GuardLock`], and while no guard
/// runs.
#[expect(clippy::disallowed_methods, reason = "sleeps where no lease waits")]
pub fn sweep(mark: &str) -> Result<usize, SweepError> {
    let mut first_kill = None;
    let mut found = HashSet::new();
    let cgroup = crate::cgroups::left_over(mark);
    // Two searches in a row must find nothing, because one search can miss a process that forks and exits at just that
    // moment.
    let mut empty_searches = 0;
    while empty_searches < 2 {
        // Also kill all processes in the cgroups of the runs. `search` recognizes a process by a tag in its environment
        // or its resource limits. A process can remove that tag, but it stays in its cgroup.
        let inside = cgroup
            .iter()
            .flat_map(RunCgroup::processes)
            .filter_map(|pid| Stat::of(pid).ok().flatten());
        found.extend(inside.map(|process| (process.pid, process.started)));
        let left = search(mark, &found).map_err(SweepError::Proc)?;
        if left.is_empty() {
            empty_searches += 1;
            continue;
        }
        empty_searches = 0;
        // The next search finds a process again if its kill has failed.
        left.iter().for_each(|process| _ = send(process, Signal::KILL));
        cgroup.iter().for_each(RunCgroup::kill);
        if first_kill.get_or_insert_with(Instant::now).elapsed() > SWEEP_LIMIT {
            return Err(SweepError::Left {
                pids: left.iter().map(|process| number(process.pid)).collect(),
            });
        }
        found.extend(left.iter().map(|process| (process.pid, process.started)));
        std::thread::sleep(PAUSE);
    }
    cgroup.iter().for_each(|cgroup| _ = cgroup.try_remove());
    Ok(found.len())
}

/// The processes that carry `mark`, the random id of a node's data folder, and their descendants. The calling process
/// is left out.
pub fn find_marked(mark: &str) -> io::Result<Vec<Pid>> {
    Ok(search(mark, &HashSet::new())?
        .iter()
        .map(|process| process.pid)
        .collect())
}

/// Finds the processes that carry `mark` or are in `known`, and their descendants. `known` holds the id and start time
/// of processes from earlier searches. Without it, an unmarked process would be missed once its marked parent is dead.
fn search(mark: &str, known: &HashSet<(Pid, u64)>) -> io::Result<Vec<Stat>> {
    let own = rustix::process::getpid();
    let mut found = Vec::new();
    let mut others = Vec::new();
    for process in procfs::living()?.into_iter().filter(|process| process.pid != own) {
        let is_ours = known.contains(&(process.pid, process.started)) || is_marked(process.pid, mark)?;
        if is_ours {
            found.push(process);
        } else {
            others.push(process);
        }
    }
    let mut next = 0;
    while let Some(&Stat { pid, started, .. }) = found.get(next) {
        found.extend(others.extract_if(.., |other| other.parent == Some(pid) && other.started >= started));
        next += 1;
    }
    Ok(found)
}

fn is_marked(pid: Pid, mark: &str) -> io::Result<bool> {
    let limits = procfs::read(pid, "limits")?.unwrap_or_default();
    let soft = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max file locks")?.split_whitespace().next());
    if soft.is_some_and(|soft| soft.parse() == Ok(limit_of(mark.as_bytes()))) {
        return Ok(true);
    }
    let entry = format!("{MARK_VARIABLE}={mark}");
    Ok(procfs::read(pid, "environ")?
        .unwrap_or_default()
        .split('\0')
        .any(|found| found == entry))
}

/// Sends a signal to a process. It opens a pidfd and then checks the start time again, so that the signal cannot hit a
/// process that reuses the id. A process that is gone is no error, and neither is one that this user may not kill.
pub(crate) fn send(process: &Stat, signal: Signal) -> io::Result<()> {
    let pinned = match rustix::process::pidfd_open(process.pid, PidfdFlags::empty()) {
        Err(Errno::SRCH | Errno::INVAL | Errno::NOENT) => return Ok(()),
        pinned => pinned?,
    };
    if Stat::of(process.pid)?.is_some_and(|now| now.started == process.started) {
        let _ = rustix::process::pidfd_send_signal(pinned, signal);
    }
    Ok(())
}

fn number(pid: Pid) -> i32 {
    pid.as_raw_nonzero().get()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::marks::mark;

    #[test]
    fn the_process_mark_of_a_data_folder_is_stable() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(mark(data.path()).unwrap(), mark(data.path()).unwrap());
        assert_eq!(limit_of(b"a"), 0x6bd8_f713_2180_7b23);
    }

    #[test]
    fn a_sweep_kills_only_the_marked_processes() {
        let data = tempfile::tempdir().unwrap();
        let mark = mark(data.path()).unwrap();
        let spawn = |mark: &str| {
            Command::new("sleep")
                .arg("60")
                .env(MARK_VARIABLE, mark)
                .spawn()
                .unwrap()
        };
        let mut ours = spawn(&mark);
        let mut other = spawn("another");
        // Wait until the spawned process shows `MARK_VARIABLE`. Until its exec, it has its parent's environment.
        let began = Instant::now();
        while find_marked(&mark).unwrap().is_empty() && began.elapsed() < SWEEP_LIMIT {
            std::thread::yield_now();
        }
        assert_eq!(sweep(&mark).unwrap(), 1);
        assert!(!ours.wait().unwrap().success());
        assert!(other.try_wait().unwrap().is_none());
        other.kill().unwrap();
        other.wait().unwrap();
        assert_eq!(sweep(&mark).unwrap(), 0);
    }
}
