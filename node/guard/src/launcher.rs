//! `pando-node launch -- program args…` is the main process of a service or container, and the parent of the node.
//!
//! The launcher forwards signals and reaps orphans. If the node dies, the launcher stays alive until the guard has
//! reported that death to the cluster. If it exited at once, systemd or the kernel would kill the guard too early. The
//! launcher never restarts the node.
#![expect(clippy::disallowed_types, reason = "the launcher has no runtime")]

use std::collections::BTreeSet;
use std::ffi::{CString, OsStr, OsString};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, WaitStatus};

use crate::sys::{self, Fork, Strings};
use crate::{LONGEST_OBITUARY, PROCESS_NAME, procfs, tree, write_stderr};

/// How long the launcher, the node's parent process, waits for the guard to kill the children of a dead node. If the
/// guard hangs for all this time, the children still die promptly, because each reaper also notices the node's death
/// and kills its child.
const GUARD_LIMIT: Duration = Duration::from_secs(2);
/// The exit code of the launcher if a signal ended the node.
const KILLED: u8 = 70;
/// The exit codes that shells use for a program that does not exist, or that cannot be run.
const NOT_FOUND: u8 = 127;
const CANNOT_RUN: u8 = 126;
const USAGE: u8 = 2;

const PASSED_ON: [i32; 6] = [
    libc::SIGTERM,
    libc::SIGINT,
    libc::SIGHUP,
    libc::SIGQUIT,
    libc::SIGUSR1,
    libc::SIGUSR2,
];

/// Runs a program and exits with its exit code, or with 70 if a signal ended it. `arguments` are those after `launch`.
/// Call this before any thread, runtime or logger exists.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ! {
    let mut command: Vec<OsString> = arguments.collect();
    if command.first().is_some_and(|first| first == "--") {
        command.remove(0);
    }
    std::process::exit(i32::from(launch(&command)))
}

fn launch(command: &[OsString]) -> u8 {
    let Some(program) = command.first() else {
        write_stderr("pando-node launch: which program? usage: pando-node launch -- program [arguments]\n");
        return USAGE;
    };
    match Launcher::start(command) {
        Ok(launcher) => launcher.run(),
        Err(error) => {
            write_stderr(&format!(
                "pando-node launch: cannot run {}: {error}\n",
                program.to_string_lossy()
            ));
            CANNOT_RUN
        }
    }
}

struct Launcher {
    signals: OwnedFd,
    main: Pid,
    ended: Option<WaitStatus>,
}

impl Launcher {
    fn start(command: &[OsString]) -> io::Result<Self> {
        // As a subreaper, the launcher inherits orphans even if it is not PID 1.
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        let mut awaited = vec![libc::SIGCHLD];
        awaited.extend(PASSED_ON);
        // Block the signals before the fork, so that an early signal is forwarded too.
        let signals = sys::signal_descriptor(&awaited)?;
        match sys::fork()? {
            Fork::Parent(main) => Ok(Self {
                signals,
                main,
                ended: None,
            }),
            Fork::Child => exec_or_exit(command),
        }
    }

    fn run(mut self) -> u8 {
        while self.ended.is_none() {
            self.wait(None);
        }
        if let Some(signal) = self.ended.and_then(WaitStatus::terminating_signal) {
            let priority = crate::journal::priority(tracing::Level::ERROR);
            write_stderr(&format!(
                "{priority}pando-node launch: signal {signal} ended the node; its guard kills the children and reports that, \
                 then the launcher exits with {KILLED} so that it is restarted\n"
            ));
        }
        let mut left = self.wait_for_all(GUARD_LIMIT);
        if left && only_the_guard_is_left() {
            left = self.wait_for_all(LONGEST_OBITUARY);
        }
        if left {
            tree::kill_children(&BTreeSet::new());
            write_stderr("pando-node launch: the guard did not end in time; killing the remaining processes\n");
        }
        self.ended
            .and_then(WaitStatus::exit_status)
            .map_or(KILLED, |code| u8::try_from(code).unwrap_or(KILLED))
    }

    /// Waits until all children have ended, for at most `limit`. Returns whether any is left.
    fn wait_for_all(&mut self, limit: Duration) -> bool {
        let until = Instant::now() + limit;
        let mut left = self.reap();
        while left && Instant::now() < until {
            left = self.wait(Some(until.saturating_duration_since(Instant::now())));
        }
        left
    }

    /// Waits for signals and handles them. Returns whether any child is left.
    fn wait(&mut self, limit: Option<Duration>) -> bool {
        let limit = limit.and_then(|limit| Timespec::try_from(limit).ok());
        // Errors are ignored. If `poll` is interrupted, the loop around this function just calls it again.
        let _ = poll(&mut [PollFd::new(&self.signals, PollFlags::IN)], limit.as_ref());
        for signal in sys::take_signals(&self.signals) {
            // Forward signals only until the node is reaped, because another process may have its id after that.
            if PASSED_ON.contains(&signal) && self.ended.is_none() {
                let _ = sys::signal_process(self.main, signal);
            }
        }
        self.reap()
    }

    fn reap(&mut self) -> bool {
        let main = self.main;
        let ended = &mut self.ended;
        tree::reap(|pid, status| {
            if pid == main {
                *ended = Some(status);
            }
        })
    }
}

/// Whether the guard has killed all children, and only has to report the node's death to a voter. The launcher then
/// waits longer, because that report may have to wait for several elections.
fn only_the_guard_is_left() -> bool {
    let (Ok(living), children) = (procfs::living(), tree::children().pids) else {
        return false;
    };
    let is_below = |process: &&procfs::Stat| {
        children
            .iter()
            .any(|pid| process.pid == *pid || process.parent == Some(*pid))
    };
    living
        .iter()
        .filter(is_below)
        .all(|process| process.name.as_bytes() == PROCESS_NAME.to_bytes())
}

fn exec_or_exit(command: &[OsString]) -> ! {
    sys::reset_signals();
    let error = try_exec(command);
    let program = command
        .first()
        .map(|program| program.to_string_lossy())
        .unwrap_or_default();
    write_stderr(&format!("pando-node launch: cannot run {program}: {error}\n"));
    sys::exit_now(if error.kind() == io::ErrorKind::NotFound {
        NOT_FOUND
    } else {
        CANNOT_RUN
    })
}

fn try_exec(command: &[OsString]) -> io::Error {
    let strings = |items: Vec<Vec<u8>>| {
        items
            .into_iter()
            .map(CString::new)
            .collect::<Result<Vec<_>, _>>()
            .map(Strings::new)
    };
    let arguments = strings(command.iter().map(|item| item.as_bytes().to_vec()).collect());
    let environment = strings(
        std::env::vars_os()
            .map(|(key, value)| {
                let mut entry = key.into_vec();
                entry.push(b'=');
                entry.extend(value.into_vec());
                entry
            })
            .collect(),
    );
    let (Ok(arguments), Ok(environment)) = (arguments, environment) else {
        return io::Error::new(io::ErrorKind::InvalidInput, "an argument holds a NUL character");
    };
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    for candidate in candidates(command.first().map_or(OsStr::new(""), OsString::as_os_str)) {
        let error = sys::exec(&candidate, &arguments, &environment);
        if error.kind() != io::ErrorKind::NotFound {
            last = error;
        }
    }
    last
}

fn candidates(program: &OsStr) -> Vec<CString> {
    let paths: Vec<Vec<u8>> = if program.as_bytes().contains(&b'/') {
        vec![program.as_bytes().to_vec()]
    } else {
        let search = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&search)
            .map(|folder| folder.join(program).into_os_string().into_vec())
            .collect()
    };
    paths.into_iter().filter_map(|path| CString::new(path).ok()).collect()
}
