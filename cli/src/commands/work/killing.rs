//! Kills one handler with its subprocesses.

use std::fs;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

/// Kills a process that has not been reaped yet, its descendants, and the process groups that they lead. A program such
/// as `timeout` makes a group of its own.
pub fn kill_tree(top: Pid) {
    let mut open = vec![top];
    let mut found = Vec::new();
    while let Some(pid) = open.pop() {
        // A stopped process neither starts children nor reaps them, so the ids stay valid.
        _ = kill_process(pid, Signal::STOP);
        open.extend(children(pid));
        found.push(pid);
    }
    for pid in found.into_iter().rev() {
        _ = kill_process_group(pid, Signal::KILL);
        _ = kill_process(pid, Signal::KILL);
    }
}

fn children(parent: Pid) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{}/task", parent.as_raw_nonzero()))
        .into_iter()
        .flatten()
        .flatten();
    let lists: Vec<String> = threads
        .filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok())
        .collect();
    lists
        .iter()
        .flat_map(|list| list.split_whitespace())
        .filter_map(|pid| Pid::from_raw(pid.parse().ok()?))
        .collect()
}
