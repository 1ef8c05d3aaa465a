//! The process beside the node that outlives it and kills what it must.
//!
//! ```text
//!   node ══ SEQPACKET ══ guard ─┬═ socket ═ reaper ── /shop/api and all below it
//!    │                          └═ socket ═ reaper ── /shop/web and all below it
//!    └────────────── one flock()ed descriptor, shared by all ──────────────┘
//! ```
//!
//! | what dies | what follows |
//! | --- | --- |
//! | the main process | its reaper kills the rest of its tree, then says how it ended |
//! | a reaper | its child dies with it (PDEATHSIG), the rest falls to the guard, which kills it: *reaper lost* |
//! | the guard | every reaper kills its tree; the node sees the end of the socket, sweeps and exits |
//! | the node | guard and reapers kill everything; the guard waits until it is gone, and reports the death: an *obituary* |
//! | node, guard and reapers | the sentinel finds the remaining processes by their mark and kills them |
//! | the lease | the guard kills everything under the session, whatever the node does |
//!
//! The guard has one thread and never blocks on the node or on a disk. It decides in `rules` and acts in `driver`. It knows no network:
//! `main` gives it a function that sends an obituary. Nothing here restarts anything.
#![expect(clippy::disallowed_types, reason = "the guard has no runtime")]

use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{PidfdFlags, Signal};

mod clock;
mod confinement;
mod driver;
mod exec;
mod lock;
mod obituary;
pub(crate) mod ownership;
pub(crate) mod procfs;
mod reaper;
mod rules;
pub(crate) mod sentinel;
pub mod socket;
mod sweep;
pub(crate) mod sys;
pub(crate) mod tree;
pub mod words;

pub use clock::BootTime;
pub use lock::{GuardLock, LOCK_FILE, LockError};
pub use obituary::{LONGEST_OBITUARY, OBITUARY_LIMIT, ObituaryContext, SendObituary, deliver};
pub(crate) use sweep::limit_of;
pub use sweep::{MARK_VARIABLE, SweepError, find_marked, mark, sweep};

/// How long before the end of a lease the guard kills. Covers clocks that differ by 0.1 %, a guard scheduled 100 ms late and
/// 50 ms until SIGKILL took effect. The runner subtracts it: the guard gets the time to kill.
pub const FENCE_MARGIN: Duration = Duration::from_millis(150);

/// The name of the guard in process lists.
pub(crate) const PROCESS_NAME: &std::ffi::CStr = c"pando-guard";

/// Runs the guard and ends the process: `pando-node guard`, started by the node with its socket as standard input. To be
/// called before any thread, runtime or logger exists. Exits with 0, or with 70 where the node's death could not be
/// reported.
pub fn main(report: &mut SendObituary<'_>) -> ! {
    // Signals from the node's terminal must not reach the guard or the children. They also get a share of the processor
    // apart from the node's. This fails only for a guard that was started by hand.
    _ = rustix::process::setsid();
    let guarded = take_socket().and_then(driver::Driver::new).map_err(|error| {
        format!("{error}; this command is internal: the node starts its guard with a socket as standard input")
    });
    match guarded.and_then(|driver| driver.run(report)) {
        Ok(()) => std::process::exit(0),
        Err(why) => {
            say(&format!("pando-node guard: {why}\n"));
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

/// Makes sure that the death of the node ends its children even if the guard does not run at that moment. The kernel then
/// continues a stopped guard. The result becomes readable for the reapers, which covers any other way to hang.
fn watch_node() -> Option<std::os::fd::OwnedFd> {
    _ = rustix::process::set_parent_process_death_signal(Some(Signal::CONT));
    rustix::process::pidfd_open(rustix::process::getppid()?, PidfdFlags::empty()).ok()
}

/// Writes to standard error unless that is a full pipe. A file on a frozen disk still blocks, so kill before you say anything.
#[expect(clippy::disallowed_methods, reason = "after the killing, or at the start")]
pub(crate) fn say(text: &str) {
    let mut stderr = io::stderr();
    let mut watched = [PollFd::new(&stderr, PollFlags::OUT)];
    let ready = poll(&mut watched, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).is_ok_and(|ready| ready > 0);
    if ready {
        let _ = stderr.write_all(text.as_bytes());
    }
}
