//! Kills the descendants of a process from outside. The node does that if its guard is too late to fence.

use std::collections::{HashMap, HashSet};
use std::io;

use rustix::process::Pid;

use crate::procfs::{self, Stat};
use crate::sweep::kill;

/// Sends SIGKILL to all descendants of the subreaper `root`, except for the processes in `spared` and their descendants.
/// It does not wait until they are gone.
pub fn kill_descendants(root: Pid, spared: &HashSet<Pid>) -> io::Result<()> {
    let mut killed = HashSet::new();
    // Two searches in a row must find nothing new, because one can miss a process whose parent exits meanwhile.
    let mut empty_searches = 0;
    while empty_searches < 2 {
        let mut found = descendants(root, spared)?;
        found.retain(|process| killed.insert((process.pid, process.started)));
        empty_searches = if found.is_empty() { empty_searches + 1 } else { 0 };
        // The children of users come before their reapers.
        found.iter().rev().try_for_each(kill)?;
    }
    Ok(())
}

/// The living descendants of `root`, each after its parent.
fn descendants(root: Pid, spared: &HashSet<Pid>) -> io::Result<Vec<Stat>> {
    let mut by_parent: HashMap<Option<Pid>, Vec<Stat>> = HashMap::new();
    for process in procfs::living()?.into_iter().filter(|process| !spared.contains(&process.pid)) {
        by_parent.entry(process.parent).or_default().push(process);
    }
    let mut found = by_parent.remove(&Some(root)).unwrap_or_default();
    let mut next = 0;
    while let Some(&Stat { pid, .. }) = found.get(next) {
        found.extend(by_parent.remove(&Some(pid)).unwrap_or_default());
        next += 1;
    }
    Ok(found)
}
