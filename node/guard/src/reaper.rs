//! The reaper is the parent process of one run.
//! The guard forks it, it is the subreaper of the run's whole process tree, and it exits when that tree is gone.
//!
//! ```text
//!   guard ══ socket ══ reaper ── main process ─┬─ helper
//!                        └── helper that called setsid
//! ```
//!
//! During a stop, the reaper times the grace period itself, so SIGKILL follows even if node and guard hang. Until the
//! program's exec, the reaper is suspended, and the guard times the grace period instead.
//!
//! If the socket closes, the guard is dead, and the reaper kills the tree. The reaper does the same if the node dies,
//! because the guard may hang.
//!
//! If the main process exits or crashes, the reaper kills the other processes at once. If the main process was asked to
//! stop, the others get the grace period too, because the main process may be just a shell that started them.

use std::collections::HashSet;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use pando_protocol::spec::Signal;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::pipe::PipeFlags;
use rustix::process::{Pid, PidfdFlags, Rlimit, WaitStatus};

use super::clock::BootTime;
use super::exec::{ExecSetup, PreparedProgram, variable};
use super::messages::{Confinement, EndedHow, FromReaper, LONGEST_LEAD, RunEnding, StartOrder, ToReaper};
use super::socket::{self, Parcel};
use super::{sys, tree};
use crate::cgroups::RunCgroup;
use crate::container::{self, StartedContainer};
use crate::marks::MARK_VARIABLE;

/// The size of the buffer for one message from the guard. Those messages have only a few bytes.
const ORDER_BUFFER: usize = 256;
/// How often the reaper looks for newly inherited processes during a grace period, to send them the stop signal. It
/// must poll, because the kernel does not announce them.
const ORPHAN_INTERVAL: Duration = Duration::from_millis(50);
/// During a stop with an unlimited grace period, the time that a run's other processes get after its main process has
/// ended.
const LONGEST_AFTER_MAIN: Duration = Duration::from_secs(30);
/// How long the other processes of a run may outlive its main process if a client is attached to the run's output. One
/// of them, such as `tee`, may still hold output that the client waits for.
const LAST_OUTPUT: Duration = Duration::from_secs(5);
/// A service manager that stops the node may send SIGTERM to all its processes, including the reaper. For this long
/// after such a signal, the reaper attributes the end of its run to that shutdown. A node stops within this time.
const SERVICE_STOP: Duration = Duration::from_secs(45);

/// The order and the descriptors that the guard gives to a reaper.
#[derive(Debug)]
pub struct ReaperSetup<'a> {
    /// The order for the run.
    pub order: &'a StartOrder,
    /// The end of the lease under which the guard has accepted the order. If the guard hung before it forked this
    /// reaper, the node may have fenced the session meanwhile, and has then missed this run.
    pub not_after: Option<BootTime>,
    /// The reaper's end of its socket.
    pub socket: &'a OwnedFd,
    /// The lock of the data folder. It stays held for as long as the reaper lives.
    pub lock: &'a OwnedFd,
    /// A descriptor that becomes readable when the node has died.
    pub node: Option<&'a OwnedFd>,
    /// `/dev/null`.
    pub null: &'a OwnedFd,
    /// Standard output, standard error and an optional standard input. The slice is empty if the output is discarded.
    pub output: &'a [OwnedFd],
    /// The limit of open files for the program.
    pub open_files: Option<Rlimit>,
    /// The nice value for the program.
    pub niceness: Option<i32>,
}

/// Acts as the reaper of a run, and then exits. Call this only in a process that has just been forked.
pub fn run(setup: &ReaperSetup<'_>) -> ! {
    // Catch any panic, because it would unwind into the guard's stack frames, which this forked process has inherited.
    // The reaper exits instead, and the guard then inherits the run's processes and kills them.
    let ran = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| reap(setup)));
    sys::exit_now(if ran.is_ok() { 0 } else { 70 })
}

#[expect(clippy::disallowed_methods, reason = "sleeps where no lease waits")]
fn reap(setup: &ReaperSetup<'_>) {
    let mut keep = vec![setup.socket, setup.lock, setup.null];
    keep.extend(setup.output.iter().chain(setup.node));
    sys::close_descriptors_except(&keep);
    // Close the standard error that was inherited from the node. A program that reads the node's output must see
    // end-of-file when the node is gone.
    let _ = rustix::stdio::dup2_stderr(setup.null);
    // Close the standard output that was inherited from the guard. It is a pipe to a cleanup process (the sentinel),
    // which takes the closing of the pipe as the sign that the guard has died. If this reaper kept a copy and then hung
    // on a disk, the pipe would stay open and the cleanup would not start.
    let _ = rustix::stdio::dup2_stdout(setup.null);
    let _ = rustix::thread::set_name(c"pando-reaper");
    if setup.not_after.is_some_and(|end| end <= BootTime::now()) {
        return send_to_guard(setup.socket, &FromReaper::TooLate, Vec::new());
    }
    let Confinement { cgroup, limits, .. } = setup.order.confinement.as_ref();
    let mut ending = match Reaper::begin(setup) {
        Ok(reaper) => reaper.watch(cgroup.as_ref()),
        Err(why) => never_ran(why),
    };
    if let Some(cgroup) = cgroup {
        ending.limit = cgroup.reached(*limits);
        let is_victim = !ending.killed && ending.how == EndedHow::Signal(Signal::KILL);
        ending.out_of_memory = (is_victim || limits.memory.is_some()) && cgroup.had_oom_kill();
        while !cgroup.try_remove() {
            std::thread::sleep(Duration::from_millis(2));
        }
    }
    if starts_container(setup.order) {
        let mark = variable(&setup.order.environment, format!("{MARK_VARIABLE}=").as_bytes());
        container::forget(mark, setup.order.run.incarnation.0);
    }
    send_to_guard(setup.socket, &FromReaper::Ended(ending), Vec::new());
}

struct Reaper<'a> {
    socket: &'a OwnedFd,
    node: Option<&'a OwnedFd>,
    program: PreparedProgram,
    signals: OwnedFd,
    /// The reading end of the pipe that a successful exec closes. It becomes `None` once the result of the exec is
    /// known.
    failure: Option<OwnedFd>,
    main: Pid,
    /// A pidfd of the main process, which is sent to the guard. It was opened before that process could be reaped, so
    /// it cannot refer to another process with the same id.
    pinned: Option<OwnedFd>,
    began: Instant,
    status: Option<(WaitStatus, Duration)>,
    start_failed: Option<String>,
    /// The stop signal, once a stop was ordered.
    stop_signal: Option<Signal>,
    /// The process groups that have received the stop signal.
    stopped_groups: HashSet<Pid>,
    /// The last signal that an operator sent to the main process.
    operator_signal: Option<Signal>,
    /// When the reaper itself last received SIGTERM.
    terminated_at: Option<Instant>,
    kill_at: Option<Instant>,
    killed: bool,
    /// Whether a client is attached to the run's streams. Only such a run gets a standard input.
    is_attached: bool,
    /// Whether the run handles messages, or has `stop_group = false`. The reaper signals its subprocesses only when the
    /// main process has ended, so that a running handler can finish. The node may do so earlier, through
    /// [`crate::SparedProcesses`].
    is_worker: bool,
    /// The processes of a worker that have received the stop signal without their group.
    stopped_alone: HashSet<Pid>,
    /// Whether the main process starts a container, and reports when the program in it runs.
    starts_container: bool,
    container: Option<StartedContainer>,
}

impl<'a> Reaper<'a> {
    fn begin(setup: &ReaperSetup<'a>) -> Result<Self, String> {
        let program = PreparedProgram::prepare(setup.order, setup.output)?;
        let cannot = |what: &'static str| move |error: io::Error| format!("cannot {what}: {error}");
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))
            .map_err(|error| cannot("watch over the process")(error.into()))?;
        let signals = sys::signal_descriptor(&[libc::SIGCHLD, libc::SIGTERM]).map_err(cannot("watch for its end"))?;
        let (failure, failed) = rustix::pipe::pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)
            .map_err(|error| cannot("make a pipe")(error.into()))?;
        if let Some(end) = setup.order.not_before {
            #[expect(clippy::disallowed_methods, reason = "sleeps where no lease waits")]
            std::thread::sleep(rest_of_backoff(BootTime::now(), end, setup.not_after));
        }
        let main = Self::fork(setup, &program, &failed)?;
        Ok(Self {
            socket: setup.socket,
            node: setup.node,
            program,
            signals,
            failure: Some(failure),
            main,
            pinned: rustix::process::pidfd_open(main, PidfdFlags::empty()).ok(),
            began: Instant::now(),
            status: None,
            start_failed: None,
            stop_signal: None,
            stopped_groups: HashSet::new(),
            operator_signal: None,
            terminated_at: None,
            kill_at: None,
            killed: false,
            is_attached: setup.output.len() > 2,
            is_worker: setup.order.run.probe == 0 && setup.order.confinement.worker_socket.is_some(),
            stopped_alone: HashSet::new(),
            starts_container: starts_container(setup.order),
            container: None,
        })
    }

    fn fork(setup: &ReaperSetup<'_>, program: &PreparedProgram, failed: &OwnedFd) -> Result<Pid, String> {
        let exec_setup = ExecSetup {
            parent: rustix::process::getpid(),
            null: setup.null,
            stdout: setup.output.first().map(AsFd::as_fd),
            stderr: setup.output.get(1).map(AsFd::as_fd),
            stdin: setup.output.get(2).map(AsFd::as_fd),
            open_files: setup.open_files,
            niceness: setup.niceness,
            failure: failed,
        };
        sys::fork_for_exec(&|| program.exec_or_exit(&exec_setup))
            .map_err(|error| format!("cannot make a process: {error}"))
    }

    /// Watches the run until its whole process tree is gone.
    fn watch(mut self, cgroup: Option<&RunCgroup>) -> RunEnding {
        let mut any_left = true;
        while self.status.is_none() && !self.killed {
            any_left = self.step();
        }
        let main_ended = self.status.is_some();
        let killed = self.killed;
        if any_left && !killed && self.begin_grace() {
            // The main process has ended. If the stop has an unlimited grace period, give the remaining processes a
            // deadline for SIGKILL anyway. A shell's background job ignores SIGINT and SIGQUIT, so it could otherwise
            // delay the stop forever.
            if self.stop_signal.is_some() {
                self.kill_at.get_or_insert(Instant::now() + LONGEST_AFTER_MAIN);
            }
            self.send_stop_signal();
            while self.step() && !self.killed {}
        } else if any_left && !killed && self.is_attached {
            self.kill_at = Some(Instant::now() + LAST_OUTPUT);
            while self.step() && !self.killed {}
        }
        cgroup.into_iter().for_each(RunCgroup::kill);
        let mut left_behind = 0;
        tree::end_all(|pid, status| {
            left_behind += u32::from(main_ended && status.terminating_signal() == Some(libc::SIGKILL));
            self.note_end(pid, status);
        });
        self.check_exec_result();
        self.take_signals();
        if let Some(why) = self.start_failed {
            return never_ran(why);
        }
        // The status is missing only if the kernel never reported how the main process ended.
        let (how, ran) = self
            .status
            .map_or((EndedHow::ReaperLost, self.began.elapsed()), |(status, ran)| {
                (how(status), ran)
            });
        RunEnding {
            ran,
            left_behind,
            service_stops: self.service_stops(),
            ..RunEnding::without_details(how, killed)
        }
    }

    /// Waits for the next event and handles it. Returns whether any process is left.
    fn step(&mut self) -> bool {
        self.killed |= self.poll_and_check_node_died();
        self.check_exec_result();
        self.take_orders();
        self.send_stop_signal();
        self.take_signals();
        let any_left = tree::reap(|pid, status| self.note_end(pid, status));
        self.killed |= any_left && self.kill_at.is_some_and(|at| at <= Instant::now());
        any_left
    }

    /// Decides whether the processes that outlive the main process get a grace period before SIGKILL.
    ///
    /// They get one if the run is being stopped. They also get one if the main process died of SIGTERM or of a signal
    /// from an operator, or if a service manager is stopping the whole node. In those cases no stop was ordered yet, so
    /// this reports the end of the main process to the node, which then orders one.
    fn begin_grace(&self) -> bool {
        if self.stop_signal.is_some() {
            return true;
        }
        let died_of = |signal: &Signal| {
            self.status
                .is_some_and(|(status, _)| how(status) == EndedHow::Signal(*signal))
        };
        match self.operator_signal.filter(died_of) {
            // A signal from an operator has killed the main process. That may have been just a shell around the real
            // program, so send the signal to the remaining processes too. SIGTERM is left out, because the node will
            // now stop the run, which sends them the stop signal anyway.
            Some(signal) if signal != Signal::TERM => self.send_signal(signal),
            _ if died_of(&Signal::TERM) || self.service_stops() => {}
            _ => return false,
        }
        send_to_guard(self.socket, &FromReaper::MainEnded, Vec::new());
        true
    }

    fn note_end(&mut self, pid: Pid, status: WaitStatus) {
        if pid == self.main && self.status.is_none() {
            self.status = Some((status, self.began.elapsed()));
        }
    }

    fn take_signals(&mut self) {
        if sys::take_signals(&self.signals).contains(&libc::SIGTERM) {
            self.terminated_at = Some(Instant::now());
        }
    }

    fn service_stops(&self) -> bool {
        self.terminated_at.is_some_and(|at| at.elapsed() < SERVICE_STOP)
    }

    fn poll_and_check_node_died(&self) -> bool {
        let mut watched = vec![
            PollFd::new(self.socket, PollFlags::IN),
            PollFd::new(&self.signals, PollFlags::IN),
        ];
        if let Some(failure) = &self.failure {
            watched.push(PollFd::new(failure, PollFlags::IN));
        }
        let node = watched.len();
        watched.extend(self.node.map(|node| PollFd::new(node, PollFlags::IN)));
        let left = self.kill_at.map(|at| at.saturating_duration_since(Instant::now()));
        let left = left.into_iter().chain(self.status.map(|_| ORPHAN_INTERVAL)).min();
        let left = left.and_then(|left| Timespec::try_from(left).ok());
        // Errors are ignored. If `poll` is interrupted, the reaper's loop just runs once more.
        let _ = poll(&mut watched, left.as_ref());
        watched.get(node).is_some_and(|node| !node.revents().is_empty())
    }

    /// Reads the result of the exec from the `failure` pipe. The pipe closes without data if the program runs, and
    /// carries the reason if the start has failed. A container runs only if the pipe says so.
    fn check_exec_result(&mut self) {
        let Some(failure) = &self.failure else { return };
        let mut report = [0; 1_024];
        let Ok(length) = rustix::io::read(failure, &mut report) else {
            return;
        };
        self.container = StartedContainer::from_report(&report[..length]);
        if self.container.is_some() || (length == 0 && !self.starts_container) {
            let pid = self.main.as_raw_nonzero().get().unsigned_abs();
            let pinned = self.pinned.take().into_iter().collect();
            send_to_guard(self.socket, &FromReaper::Started { pid }, pinned);
        } else {
            self.start_failed = self.program.failure(&report[..length]);
        }
        self.failure = None;
    }

    fn take_orders(&mut self) {
        let mut buffer = [0; ORDER_BUFFER];
        loop {
            match socket::receive::<ToReaper>(self.socket, &mut buffer) {
                Ok(Some((order, _))) => self.handle_order(order),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                // The guard is gone.
                Ok(None) | Err(_) => {
                    self.killed = true;
                    return;
                }
            }
        }
    }

    fn handle_order(&mut self, order: ToReaper) {
        match order {
            ToReaper::Kill => self.killed = true,
            ToReaper::Extend(time) => self.kill_at = self.kill_at.map(|at| at.max(Instant::now() + time)),
            ToReaper::Stop { signal, grace } => {
                // Compute when to send SIGKILL. `None` means an unlimited grace period, but if the main process has
                // already ended, the remaining processes get only `LONGEST_AFTER_MAIN`. A period so long that it
                // overflows the clock counts as unlimited.
                let grace = grace.or(self.status.map(|_| LONGEST_AFTER_MAIN));
                let kill_at = grace.and_then(|grace| Instant::now().checked_add(grace));
                self.kill_at = self.kill_at.into_iter().chain(kill_at).min();
                self.stop_signal = Some(signal);
            }
            ToReaper::Signal(signal) if signal == Signal::KILL => self.killed = true,
            ToReaper::Signal(signal) => {
                self.operator_signal = Some(signal);
                self.send_signal(signal);
            }
        }
    }

    /// Sends a signal to the main process, or to the remaining processes if it has ended.
    fn send_signal(&self, signal: Signal) {
        if self.status.is_none() {
            let program = self.container.map_or(self.main, |container| container.program);
            let _ = sys::signal_process(program, i32::from(signal.0));
            return;
        }
        for group in self.groups() {
            let _ = sys::signal_group(group, i32::from(signal.0));
        }
    }

    /// During a stop, sends the stop signal to each process group that has not received it yet.
    fn send_stop_signal(&mut self) {
        if self.failure.is_some() {
            return;
        }
        let Some(signal) = self.stop_signal else {
            return;
        };
        if let Some(container) = self.container
            && self.status.is_none()
        {
            if self.stopped_alone.insert(container.program) {
                self.send_signal(if signal == Signal::TERM {
                    container.stop_signal
                } else {
                    signal
                });
                let _ = sys::signal_process(container.program, libc::SIGCONT);
                let _ = sys::signal_group(self.main, libc::SIGCONT);
            }
            return;
        }
        let tops = self.tops_of_worker();
        for pid in tops.iter().filter(|pid| self.stopped_alone.insert(**pid)) {
            let _ = sys::signal_process(*pid, i32::from(signal.0));
            let _ = sys::signal_group(self.main, libc::SIGCONT);
        }
        for group in self
            .groups()
            .into_iter()
            .filter(|group| tops.is_empty() || *group != self.main)
        {
            if self.stopped_groups.insert(group) {
                let _ = sys::signal_group(group, i32::from(signal.0));
                // A suspended process must continue before it can act on the stop signal.
                let _ = sys::signal_group(group, libc::SIGCONT);
            }
        }
    }

    /// The processes that may be handling messages. If the main process has died of a signal, it may have been only a
    /// start script, so its orphans take its place.
    fn tops_of_worker(&self) -> Vec<Pid> {
        let is_in_group = |pid: &Pid| rustix::process::getpgid(Some(*pid)) == Ok(self.main);
        match self.status {
            None if self.is_worker => vec![self.main],
            Some((status, _)) if self.is_worker && status.signaled() => {
                tree::children().pids.into_iter().filter(is_in_group).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The process groups that get a signal for this run. While the main process lives, that is its own group.
    /// Afterwards it is the groups of the processes that the reaper has inherited. Each of these groups has a member
    /// that this reaper has not reaped yet, so its id cannot have been reused by an unrelated group.
    fn groups(&self) -> HashSet<Pid> {
        if self.status.is_none() {
            return HashSet::from([self.main]);
        }
        tree::children()
            .pids
            .into_iter()
            .filter_map(|pid| rustix::process::getpgid(Some(pid)).ok())
            .collect()
    }
}

/// The time from `now` to the `end` of a backoff. It never reaches beyond the end of the lease.
fn rest_of_backoff(now: BootTime, end: BootTime, lease_end: Option<BootTime>) -> Duration {
    let end = lease_end.map_or(end, |lease_end| lease_end.min(end));
    end.since(now).min(LONGEST_LEAD)
}

fn starts_container(order: &StartOrder) -> bool {
    order.confinement.is_container && order.run.probe == 0
}

fn how(status: WaitStatus) -> EndedHow {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => EndedHow::Code(u8::try_from(code).unwrap_or(u8::MAX)),
        (_, Some(signal)) => EndedHow::Signal(Signal(u8::try_from(signal).unwrap_or(Signal::KILL.0))),
        (None, None) => EndedHow::ReaperLost,
    }
}

fn never_ran(why: String) -> RunEnding {
    RunEnding::without_details(EndedHow::StartFailed(why), false)
}

/// Sends a message to the guard, and ignores errors. The few small messages of a reaper always fit into its socket, so
/// a send fails only if the guard is gone.
fn send_to_guard(socket: &OwnedFd, message: &FromReaper, descriptors: Vec<OwnedFd>) {
    if let Ok(parcel) = Parcel::with(message, descriptors) {
        let _ = socket::send(socket, &parcel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_for_a_backoff_ends_with_the_lease_and_survives_a_wrong_clock() {
        let (now, millis) = (BootTime::now(), Duration::from_millis);
        let after = |count| now.plus(millis(count));
        assert_eq!(rest_of_backoff(now, after(7), None), millis(7));
        assert_eq!(rest_of_backoff(now, after(7), Some(after(900))), millis(7));
        assert_eq!(rest_of_backoff(now, after(7), Some(after(2))), millis(2));
        assert_eq!(rest_of_backoff(after(8), after(7), None), Duration::ZERO);
        assert_eq!(rest_of_backoff(now, after(3_600_000), None), LONGEST_LEAD);
    }
}
