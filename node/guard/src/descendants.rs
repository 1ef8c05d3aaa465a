//! Kills the descendants of a process from outside. The node does that if its guard is too late to fence.

use std::collections::{HashMap, HashSet};
use std::io;

use rustix::process::{Pid, Signal};

use crate::procfs::{self, Stat};
use crate::sweep::send;

/// Sends SIGKILL to all descendants of the subreapers `roots`, except for the processes in `spared` and their
/// descendants. It does not wait until they are gone.
pub fn kill_descendants(roots: &[Pid], spared: &HashSet<Pid>) -> io::Result<()> {
    let mut killed = HashSet::new();
    // Two searches in a row must find nothing new, because one can miss a process whose parent exits meanwhile.
    let mut empty_searches = 0;
    while empty_searches < 2 {
        let mut found = descendants(roots, spared)?;
        found.retain(|process| killed.insert((process.pid, process.started)));
        empty_searches = if found.is_empty() { empty_searches + 1 } else { 0 };
        // The exit of a process takes much processor time, which would delay the signals to the others. So all are
        // stopped first. The children of users come before their reapers.
        for signal in [Signal::STOP, Signal::KILL] {
            found.iter().rev().try_for_each(|process| send(process, signal))?;
        }
    }
    Ok(())
}

/// The living descendants of `roots`, each after its parent.
fn descendants(roots: &[Pid], spared: &HashSet<Pid>) -> io::Result<Vec<Stat>> {
    let mut by_parent: HashMap<Option<Pid>, Vec<Stat>> = HashMap::new();
    for process in procfs::living()?
        .into_iter()
        .filter(|process| !spared.contains(&process.pid))
    {
        by_parent.entry(process.parent).or_default().push(process);
    }
    let mut found = Vec::from_iter(roots.iter().filter_map(|root| by_parent.remove(&Some(*root))).flatten());
    let mut next = 0;
    while let Some(&Stat { pid, .. }) = found.get(next) {
        found.extend(by_parent.remove(&Some(pid)).unwrap_or_default());
        next += 1;
    }
    Ok(found)
}
