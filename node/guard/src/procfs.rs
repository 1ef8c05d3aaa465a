//! Reads information about processes from `/proc`.
#![expect(clippy::disallowed_methods, reason = "the kernel's own files are on no disk")]

mod memberships;
mod mounts;

use std::{fs, io};

use rustix::process::Pid;

pub use self::memberships::Membership;
pub use self::mounts::{ensure_no_mount_in, lists_mount_in, mounts_below, other_mounts_of};

/// The fields of `/proc/PID/stat` that Pando uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stat {
    /// The process id.
    pub pid: Pid,
    /// The short name of the process.
    pub name: String,
    /// The id of the parent, or `None` for the first process of a PID namespace.
    pub parent: Option<Pid>,
    /// The start time, in clock ticks since boot. Together with the pid, it identifies a process.
    pub started: u64,
    /// Whether all threads of the process have ended.
    pub is_dead: bool,
    /// The CPU time in clock ticks, including that of the children that the process has waited for.
    pub cpu_ticks: u64,
    /// The resident memory, in pages.
    pub pages: u64,
}

impl Stat {
    /// Returns `None` if the process is gone or hidden.
    pub fn of(pid: Pid) -> io::Result<Option<Self>> {
        Ok(read(pid, "stat")?.and_then(|text| Self::parse(pid, &text)))
    }

    /// Reads the content of `/proc/PID/stat`.
    pub fn parse(pid: Pid, text: &str) -> Option<Self> {
        // The name is in parentheses and may contain any character.
        let (name, fields) = text.split_once('(')?.1.rsplit_once(')')?;
        let fields: Vec<&str> = fields.split_whitespace().collect();
        let state = *fields.first()?;
        let parent = fields.get(1)?;
        let threads = *fields.get(17)?;
        let started = fields.get(19)?;
        // A process whose first thread has ended looks like a zombie, although its other threads still run.
        let is_dead = matches!(state, "Z" | "X") && matches!(threads, "0" | "1");
        let number = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
        let cpu_ticks = (11..=14).map(number).fold(0, u64::saturating_add);
        let pages = number(21);
        Some(Self {
            pid,
            name: name.to_owned(),
            parent: parse_pid(parent),
            started: started.parse().ok()?,
            is_dead,
            cpu_ticks,
            pages,
        })
    }
}

/// The ids of all visible processes.
pub fn pids() -> io::Result<Vec<Pid>> {
    let mut pids = Vec::new();
    for entry in fs::read_dir("/proc")? {
        pids.extend(entry?.file_name().to_str().and_then(parse_pid));
    }
    Ok(pids)
}

/// All visible processes that have not ended.
pub fn living() -> io::Result<Vec<Stat>> {
    let mut living = Vec::new();
    for pid in pids()? {
        living.extend(Stat::of(pid)?.filter(|stat| !stat.is_dead));
    }
    Ok(living)
}

/// Reads a file of a process. Returns `None` if the process is gone, or if this user may not read the file.
pub fn read(pid: Pid, file: &str) -> io::Result<Option<String>> {
    match fs::read(format!("/proc/{}/{file}", pid.as_raw_nonzero())) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) => match error.raw_os_error() {
            Some(libc::ENOENT | libc::ESRCH | libc::EACCES | libc::EPERM) => Ok(None),
            _ => Err(error),
        },
    }
}

/// The first value of a line in `/proc/PID/status`, such as `Uid:`.
pub fn status(pid: Pid, key: &str) -> Option<String> {
    read(pid, "status")
        .ok()??
        .lines()
        .find_map(|line| line.strip_prefix(key)?.split_whitespace().next())
        .map(String::from)
}

/// Whether the process is one of `tops` or a descendant. Returns `None` if the process or one of its ancestors is gone.
pub fn descends_from(mut pid: Pid, tops: &[Pid]) -> Option<bool> {
    const MAX_ANCESTORS: usize = 64;
    for _ in 0..MAX_ANCESTORS {
        if tops.contains(&pid) {
            return Some(true);
        }
        let Some(parent) = Stat::of(pid).ok()??.parent else {
            break;
        };
        pid = parent;
    }
    Some(false)
}

/// Whether a process has called exec since its fork. The kernel still knows that when the process is a zombie.
pub(crate) fn has_executed(pid: Pid) -> Option<bool> {
    let flags: i64 = read(pid, "stat")
        .ok()??
        .rsplit_once(')')?
        .1
        .split_whitespace()
        .nth(6)?
        .parse()
        .ok()?;
    Some(flags & i64::from(libc::PF_FORKNOEXEC) == 0)
}

/// Parses a process id. A negative number is none: `kill` would take it for a group, or for all processes.
pub fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok().filter(|id: &i32| *id > 0)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_positive_number_is_a_process_id() {
        assert_eq!(
            ["1", "0", "-1", "4294967295"].map(parse_pid),
            [Some(Pid::INIT), None, None, None]
        );
    }

    #[test]
    fn a_zombie_is_dead_only_if_it_has_no_other_thread() {
        let stat = |threads: u32| {
            let text = format!("1 (a) R (b) Z 7 1 1 0 -1 0 0 0 0 0 1 2 3 4 20 0 {threads} 0 4242 0 9");
            Stat::parse(Pid::INIT, &text).unwrap()
        };
        let name = "a) R (b".into();
        assert_eq!(
            stat(1),
            Stat {
                pid: Pid::INIT,
                name,
                parent: Pid::from_raw(7),
                started: 4242,
                is_dead: true,
                cpu_ticks: 10,
                pages: 9
            }
        );
        assert!(!stat(2).is_dead);
    }
}
