//! Kills a process tree from its root.
//! A subreaper inherits every orphan below it. If it kills its children until it has none, no descendant is left, even
//! one that has changed its name or its session.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, WaitId, WaitIdOptions, WaitOptions, WaitStatus};

use super::procfs::{self, parse_pid};
use super::sys;

/// The pauses between two attempts to kill and reap all children. `LATER_PAUSE` applies after `SHORT_ROUNDS` attempts,
/// so that the loop does not spin if the kernel is slow to end a process.
const FIRST_PAUSE: Duration = Duration::from_micros(200);
const LATER_PAUSE: Duration = Duration::from_millis(5);
const SHORT_ROUNDS: u32 = 50;

/// The children of this process, including zombies.
#[derive(Debug, Default)]
pub struct ChildList {
    /// The children that were found.
    pub pids: Vec<Pid>,
    /// False if `/proc` may hide further children.
    pub is_complete: bool,
}

/// Lists the children of this process, which must have only one thread.
#[expect(clippy::disallowed_methods, reason = "the kernel's own files are on no disk")]
pub fn children() -> ChildList {
    match fs::read_to_string("/proc/thread-self/children") {
        Ok(list) => ChildList {
            pids: list.split_whitespace().filter_map(parse_pid).collect(),
            is_complete: true,
        },
        // The kernel was built without CONFIG_PROC_CHILDREN, or this process has no descriptors left.
        Err(_) => children_among(procfs::pids().unwrap_or_default()),
    }
}

fn children_among(mut pids: Vec<Pid>) -> ChildList {
    // `/proc` may hide the processes of other users, and then it hides PID 1 too. So the list is complete if PID 1 is
    // visible, or if the kernel says that this process has no children at all.
    let is_complete = pids.contains(&Pid::INIT) || !can_wait_for(WaitId::All);
    pids.retain(|pid| is_child(*pid));
    ChildList { pids, is_complete }
}

/// Whether `pid` is a child of this process. Unlike `/proc`, this also works for a child that has changed its user.
pub fn is_child(pid: Pid) -> bool {
    can_wait_for(WaitId::Pid(pid))
}

fn can_wait_for(id: WaitId<'_>) -> bool {
    rustix::process::waitid(
        id,
        WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT,
    )
    .is_ok()
}

/// Sends SIGKILL to every child of this process that is not in `spared`. Returns false only if it is certain that there
/// was no such child. The ids cannot be reused meanwhile, because only this process reaps its children.
pub fn kill_children(spared: &BTreeSet<i32>) -> bool {
    let ChildList { mut pids, is_complete } = children();
    pids.retain(|pid| !spared.contains(&pid.as_raw_nonzero().get()));
    for pid in &pids {
        // Ignore an error. A process of another user cannot be killed, but it stays in `pids`, so this function still
        // returns true.
        let _ = sys::signal_process(*pid, libc::SIGKILL);
    }
    !pids.is_empty() || !is_complete
}

/// Reaps the children that have ended, without blocking. Returns whether any children are left.
pub fn reap(mut ended: impl FnMut(Pid, WaitStatus)) -> bool {
    loop {
        match rustix::process::wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => ended(pid, status),
            Ok(None) => return true,
            Err(Errno::INTR) => {}
            Err(_) => return false,
        }
    }
}

/// Kills all descendants of this process, and returns when they are gone.
#[expect(clippy::disallowed_methods, reason = "sleeps where no lease waits")]
pub fn end_all(mut ended: impl FnMut(Pid, WaitStatus)) {
    let mut rounds = 0;
    loop {
        kill_children(&BTreeSet::new());
        if !reap(&mut ended) {
            return;
        }
        std::thread::sleep(if rounds < SHORT_ROUNDS {
            FIRST_PAUSE
        } else {
            LATER_PAUSE
        });
        rounds += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_child_process_hidden_in_procfs_does_not_count_as_gone() {
        let mut child = Command::new("true").spawn().unwrap();
        let own = rustix::process::getpid();
        let pid = Pid::from_child(&child);
        let hidden = children_among(vec![own]);
        let shown = children_among(vec![Pid::INIT, own, pid]);
        child.wait().unwrap();
        assert_eq!((hidden.pids, hidden.is_complete), (vec![], false));
        assert_eq!((shown.pids, shown.is_complete), (vec![pid], true));
    }
}
