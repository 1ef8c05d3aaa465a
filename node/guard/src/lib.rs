//! The guard is a separate process that kills a node's children if the node dies, hangs or loses its lease.
//!
//! ```text
//!   node ══ SEQPACKET ══ guard ─┬═ socket ═ reaper ── /shop/api and all below it
//!    │                          └═ socket ═ reaper ── /shop/web and all below it
//!    └────────────── one flock()ed descriptor, shared by all ──────────────┘
//! ```
//!
//! | What ends | What follows |
//! | --- | --- |
//! | A main process | Its reaper kills the rest of its tree, and then reports how it ended. |
//! | A reaper | Its main process dies too (PDEATHSIG). The guard kills the other processes, and reports *reaper lost*. |
//! | The guard | Every reaper kills its tree. The node sees its socket close, sweeps for leftovers and exits. |
//! | The node | Guard and reapers kill all children. When they are gone, the guard sends an *obituary* to a voter. |
//! | Node, guard and reapers | The sentinel finds the remaining processes by their mark and kills them. |
//! | The lease | The guard kills the children of the session, whatever the node does. If the guard is late, the node kills them. |
//!
//! The guard has one thread, and never blocks on the node or on a disk. `rules` makes its decisions, and `driver`
//! carries them out. The guard never restarts a child.
//!
//! An *obituary* is the report that a node and all its children are dead. The guard has no network code, so the caller
//! of [`main`] supplies a function that sends it.

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        clippy::disallowed_types,
        reason = "a test keeps no lease"
    )
)]
#![expect(clippy::disallowed_types, reason = "the guard has no runtime")]

use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{PidfdFlags, Signal};

pub mod cgroups;
mod clock;
mod confinement;
pub mod container;
mod descendants;
mod driver;
mod exec;
pub mod hiding;
pub mod journal;
pub mod launcher;
mod lock;
mod marks;
pub mod messages;
mod obituary;
mod own_child;
pub mod ownership;
pub mod procfs;
mod reaper;
mod remedy;
mod rules;
mod runc;
pub mod sentinel;
pub mod socket;
mod spared;
mod sweep;
pub mod sys;
pub mod tree;

pub use clock::BootTime;
pub use descendants::kill_descendants;
pub use lock::{GuardLock, LOCK_FILE, LockError};
pub use marks::{MARK_VARIABLE, keep_copy_of_mark, mark};
pub use obituary::{LONGEST_OBITUARY, OBITUARY_LIMIT, ObituaryContext, SendObituary, deliver};
pub use own_child::OwnChild;
pub use remedy::remedy;
pub use rules::{GuardAction, GuardInput, GuardRules};
pub use spared::SparedProcesses;
pub use sweep::{SweepError, find_marked, sweep};

/// How long before the end of a lease the guard kills the children. The node subtracts this margin when it computes the
/// kill time for the guard.
///
/// It covers clock rates that differ by 0.1 %, a guard that is scheduled 100 ms late, and 50 ms for SIGKILL to take
/// effect.
pub const FENCE_MARGIN: Duration = Duration::from_millis(150);

/// The name of the guard in process lists.
pub(crate) const PROCESS_NAME: &std::ffi::CStr = c"pando-guard";

/// Runs `pando-node guard`, which the node starts with a socket as standard input. Call this before any thread, runtime
/// or logger exists. The process exits with 0, or with 70 if it could not report the death of the node.
pub fn main(report: &mut SendObituary<'_>) -> ! {
    // Start a new Unix session, so that signals from the node's terminal reach neither the guard nor the children.
    // Linux may also give the new session its own share of the processor. Ignore an error, which occurs only if a user
    // has started the guard by hand.
    _ = rustix::process::setsid();
    let guarded = take_socket().and_then(driver::Driver::new).map_err(|error| {
        format!("{error}; this command is internal: the node starts its guard with a socket as standard input")
    });
    match guarded.and_then(|driver| driver.run(report)) {
        Ok(()) => std::process::exit(0),
        Err(why) => {
            write_stderr(&format!("pando-node guard: {why}\n"));
            std::process::exit(70)
        }
    }
}

fn take_socket() -> io::Result<std::os::fd::OwnedFd> {
    let stdin = io::stdin();
    if stdin.is_terminal() {
        return Err(io::Error::other("standard input is a terminal"));
    }
    let socket = stdin.as_fd().try_clone_to_owned()?;
    rustix::net::sockopt::socket_type(&socket)?;
    Ok(socket)
}

/// Makes sure that the children die with the node, even if the guard is stopped or hangs at that moment.
///
/// This asks the kernel to send SIGCONT to the guard when the node dies, which wakes a stopped guard. It also returns a
/// pidfd of the node. The reapers watch that pidfd, and kill their children themselves when the node dies.
fn watch_node() -> Option<std::os::fd::OwnedFd> {
    _ = rustix::process::set_parent_process_death_signal(Some(Signal::CONT));
    rustix::process::pidfd_open(rustix::process::getppid()?, PidfdFlags::empty()).ok()
}

/// Writes to standard error, unless that is a full pipe. A file on a frozen disk still blocks, so call this only after
/// the children were killed.
#[expect(clippy::disallowed_methods, reason = "after the killing, or at the start")]
pub fn write_stderr(text: &str) {
    let mut stderr = io::stderr();
    let mut watched = [PollFd::new(&stderr, PollFlags::OUT)];
    let ready = poll(&mut watched, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).is_ok_and(|ready| ready > 0);
    if ready {
        let _ = stderr.write_all(text.as_bytes());
    }
}
