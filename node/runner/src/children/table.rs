//! Tracks each run from its start order until all its processes are gone.

mod handover;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pando_node_guard::cgroups::Cgroups;
use pando_node_guard::messages::EndedHow;
use pando_node_guard::messages::{FromGuard, RunEnding, RunId, ToGuard};
use pando_node_host::disk::Disk;
use pando_node_host::threads::Pool;
use pando_node_telemetry::traces::{Handling, Traces};
use pando_protocol::cause::{Exit, ExitHow, OutOfMemory};
use pando_protocol::ids::{Incarnation, Path, SessionId};
use pando_protocol::mail::Hand;
use pando_protocol::session::Observation;
use pando_protocol::spec::{Command, OnDisconnect, ProcessSpec, Ready, Shutdown, Signal};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

pub use self::handover::SavedProcess;
use super::environment::{BaseEnvironment, RunIdentity, Sockets};
use super::guard_queue::GuardQueue;
use super::notify::{MAX_EXTENSION, NotifySocket};
use super::oom::KernelLog;
use super::ports::RunPorts;
use super::probe::{CheckResult, Probe};
use super::run::{LocalRun, MainProcess};
use super::setup::RunSetup;
use super::{ChildOptions, ChildrenError, Machine, RunBoard, StartedRun, Victims};
use crate::logs::capture::{OutputPause, Pipes, capture};
use crate::logs::expiry::LOGS_KEPT_FOR;
use crate::logs::writer::{LogSettings, LogWriter};
use crate::messages::{ChildEvent, FenceScope, Reporter, RunReport, RunStart, Signalled};
use crate::own_folder::RunFolders;
use crate::task_streams::terminal::Terminal;
use crate::worker::WorkerHandle;
use crate::worker::limits::WorkerLimits;
use crate::worker::socket::WorkerSocket;

/// The shortest time between two searches for paths that can be forgotten.
const FORGET_EVERY: Duration = Duration::from_secs(60 * 60);

/// The runs of this node.
pub struct RunTable {
    base: BaseEnvironment,
    node_socket: Option<String>,
    work: PathBuf,
    /// Deletes the temporary folders of runs.
    pub folders: RunFolders,
    cgroups: Cgroups,
    machine: Arc<dyn Machine>,
    logs: LogWriter,
    disk: Disk,
    /// When old paths were last forgotten.
    forgot_at: Instant,
    report: Reporter,
    board: RunBoard,
    traces: Traces,
    /// Whether reading from the workers is paused.
    holds_workers: watch::Sender<bool>,
    runs: BTreeMap<Incarnation, LocalRun>,
    memory_of_paths: BTreeMap<Path, PathMemory>,
    /// The sessions that have no processes left, according to the guard. The node's session loop is told so only after
    /// the exits of all runs of that session were added to `events`. Until then, the session waits here.
    gone: BTreeSet<SessionId>,
    stopping: bool,
    kernel_log: Option<KernelLog>,
    /// The starts, exits and other events that wait to be passed to the node's session loop.
    pub events: VecDeque<ChildEvent>,
}

/// What the node remembers about a child after its runs have ended, such as its newest incarnation.
struct PathMemory {
    newest: Incarnation,
    /// When the last run of the path ended, or `None` while a run exists.
    ended: Option<Instant>,
    is_on_demand: bool,
}

impl PathMemory {
    /// Whether to keep remembering this path. After its last run has ended, the path is remembered for as long as its
    /// logs are kept. Tasks and dynamic children get new names all the time, so their paths are forgotten after an
    /// hour.
    fn is_needed(&self, now: Instant) -> bool {
        let kept_for = if self.is_on_demand { FORGET_EVERY } else { LOGS_KEPT_FOR };
        self.ended.is_none_or(|at| now.duration_since(at) < kept_for)
    }
}

impl RunTable {
    /// Creates an empty table, and starts the thread that writes logs.
    pub fn new(options: &ChildOptions, report: Reporter) -> Result<Self, ChildrenError> {
        let cannot = |what| move |source| ChildrenError::Io { what, source };
        Ok(Self {
            base: BaseEnvironment::of_node(&options.node, &options.mark, options.program.parent()),
            node_socket: options.node_socket.clone(),
            work: options.data.join("work"),
            folders: RunFolders::new(options.data.join("work")),
            cgroups: options.cgroups.clone(),
            machine: options.machine.clone(),
            logs: LogWriter::start(options.disk.clone(), options.log_file_bytes)
                .map_err(cannot("start the thread that writes logs"))?,
            disk: options.disk.clone(),
            forgot_at: Instant::now(),
            report,
            board: options.board.clone(),
            traces: options.traces.clone(),
            holds_workers: watch::Sender::new(false),
            runs: BTreeMap::new(),
            memory_of_paths: BTreeMap::new(),
            gone: BTreeSet::new(),
            stopping: false,
            kernel_log: KernelLog::open(),
            events: VecDeque::new(),
        })
    }

    /// Whether the table has no runs.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The reapers of all runs.
    pub fn reapers(&self) -> Vec<u32> {
        self.runs
            .values()
            .filter_map(|run| run.process.map(|process| process.reaper))
            .collect()
    }

    /// The processes that the node must kill if its guard is late. It is `None` if the runs have ended.
    pub fn victims(&self, scope: FenceScope) -> Option<Victims> {
        let started = |(incarnation, run): (&Incarnation, &LocalRun)| {
            if run.end.is_some() {
                return None;
            }
            Some(StartedRun {
                incarnation: *incarnation,
                reaper: run.process?.reaper,
            })
        };
        match scope {
            FenceScope::Runs(overdue) => {
                let living = self.runs.iter().filter(|(_, run)| run.end.is_none());
                let (victims, others): (Vec<_>, Vec<_>) = living.partition(|(number, _)| overdue.contains(number));
                match victims.into_iter().map(started).collect::<Option<Vec<_>>>() {
                    Some(victims) if victims.is_empty() => None,
                    Some(victims) => Some(Victims::Only(victims)),
                    // If the guard has not reported a start, that run may be any process that this node does not know.
                    None => Some(Victims::AllBut(others.into_iter().filter_map(started).collect())),
                }
            }
            FenceScope::Session => {
                let surviving = self.runs.iter().filter(|(_, run)| run.setup.survives_disconnect());
                Some(Victims::AllBut(surviving.filter_map(started).collect()))
            }
        }
    }

    /// Whether the child has run on this node lately, so that it has a working folder.
    pub fn knows(&self, path: &Path) -> bool {
        self.memory_of_paths.contains_key(path)
    }

    /// Cancels the start of a run, unless the guard has got the order.
    pub fn withdraw(&mut self, incarnation: Incarnation, outbox: &mut GuardQueue) {
        if outbox.withdraw(RunId { incarnation, probe: 0 }) {
            self.not_started(incarnation);
        }
    }

    /// Forgets all runs after the guard was lost, because their processes were killed with it.
    pub fn abandon(&mut self) {
        self.runs.clear();
        self.events.clear();
    }

    /// Queues the guard's order to start a run. `socket` is required if the run is a worker with a mailbox.
    pub fn start(&mut self, start: RunStart, socket: Option<WorkerSocket>, outbox: &mut GuardQueue) {
        let RunStart {
            path,
            incarnation,
            session,
            spec,
        } = start;
        let newest = self
            .memory_of_paths
            .get(&path)
            .map(|memory| memory.newest)
            .unwrap_or_default();
        if self.runs.contains_key(&incarnation) {
            return;
        }
        let restarts = incarnation == newest && spec.on_disconnect == OnDisconnect::Continue;
        if self.stopping || (incarnation <= newest && !restarts) {
            self.folders.discard(incarnation, &spec);
            self.events
                .push_back(ChildEvent::Observed(Observation::NeverStarted { path, incarnation }));
            return;
        }
        let memory = PathMemory {
            newest: incarnation,
            ended: None,
            is_on_demand: spec.is_transitory(),
        };
        self.memory_of_paths.insert(path.clone(), memory);
        self.forget_old_paths();
        // Read the new OOM kills from the kernel's log before the process starts, and match them to runs by PID. The
        // new process may reuse the PID of an earlier victim, so a later match could blame the wrong run.
        self.note_oom_victims();
        if let Err(why) = self.try_start(&path, incarnation, session, &spec, socket, outbox) {
            self.note_end(&path, incarnation, &spec);
            self.refuse_start(path, incarnation, why);
        }
    }

    fn try_start(
        &mut self,
        path: &Path,
        incarnation: Incarnation,
        session: SessionId,
        spec: &Arc<ProcessSpec>,
        socket: Option<WorkerSocket>,
        outbox: &mut GuardQueue,
    ) -> Result<(), String> {
        // Register the run's sockets, pipes and tasks with the runtime for ordinary work, so that they cannot delay the
        // thread that renews the lease.
        let threads = Pool::Work.handle();
        let _on_them = threads.enter();
        let ports = RunPorts::assign(path, spec)?;
        let notify = spec.notifies().then(NotifySocket::make).transpose();
        let notify = notify.map_err(|error| format!("cannot make its notify socket: {error}"))?;
        let (pipes, ends) = self.open_streams(path, incarnation, spec)?;
        let mail = spec.mailbox.as_ref().zip(socket);
        let (secret, entry) = self
            .node_socket
            .as_ref()
            .map(|_| self.board.secrets.issue(path, spec))
            .unzip();
        let sockets = Sockets {
            node: self.node_socket.as_deref().zip(secret.as_deref()),
            notify: notify.as_ref().map(NotifySocket::name),
            worker: mail.as_ref().map(|(_, socket)| socket.path()),
            ports: Some(&ports),
        };
        let run = RunIdentity {
            path,
            incarnation,
            session,
        };
        let mut setup = RunSetup::of(&self.base, &self.work, &self.cgroups, run, spec, sockets);
        if let Some(child) = spec
            .exec
            .as_ref()
            .and_then(|exec| self.runs.get(&self.memory_of_paths.get(&exec.child)?.newest))
        {
            setup.borrow_variables(&child.setup);
        }
        if let Err(error) = outbox.push(&ToGuard::Start(setup.order(0, &spec.command)), ends) {
            pipes.discard();
            return Err(format!("its command and environment cannot be handed over: {error}"));
        }
        let log = Arc::new(LogSettings::of(spec));
        let output = self.capture(
            pipes.awaited(spec.abandon_after().is_some()),
            path,
            incarnation,
            log.clone(),
        );
        let worker = mail.map(|(mailbox, socket)| {
            let limits = WorkerLimits::of(path, mailbox, spec);
            let handling = Handling::new(self.traces.clone());
            WorkerHandle::open(
                socket,
                limits,
                path,
                incarnation,
                self.report.clone(),
                self.holds_workers.subscribe(),
                handling,
            )
        });
        let mut run = LocalRun::new(path.clone(), Arc::clone(spec), setup, ports, notify, worker, output);
        run.secret = entry;
        run.log = log;
        self.runs.insert(incarnation, run);
        Ok(())
    }

    /// Makes the standard streams of a run. Returns the ends of this node, and those for the run.
    fn open_streams(&self, path: &Path, run: Incarnation, spec: &ProcessSpec) -> Result<(Pipes, Vec<OwnedFd>), String> {
        let (pipes, mut ends) =
            Pipes::make(spec.redirect_stderr).map_err(|error| format!("cannot make pipes for its output: {error}"))?;
        if !spec.is_attached {
            return Ok((pipes, ends));
        }
        let Some(abandon_after) = spec.abandon_after() else {
            return Ok((pipes, ends));
        };
        let pipes = pipes.stored(spec.exec.is_none());
        if let Some(size) = spec.exec.as_ref().and_then(|exec| exec.terminal) {
            let terminal = Terminal::open(size).map_err(|error| format!("cannot make a terminal for it: {error}"))?;
            let output = self
                .board
                .tasks
                .attach(path, run, abandon_after, terminal.keyboard, Some(terminal.window));
            return Ok((pipes.on_terminal(terminal.screen).attached(output), terminal.ends));
        }
        let attached = self.board.tasks.open(path, run, abandon_after);
        let (output, input) = attached.map_err(|error| format!("cannot make a pipe for its input: {error}"))?;
        ends.push(input);
        Ok((pipes.attached(output), ends))
    }

    /// Forgets the paths whose last run ended long ago, at most once an hour. It is called at
    /// each start of a run, because only starts add paths.
    fn forget_old_paths(&mut self) {
        let now = Instant::now();
        if now.duration_since(self.forgot_at) >= FORGET_EVERY {
            self.forgot_at = now;
            self.memory_of_paths.retain(|_, memory| memory.is_needed(now));
        }
    }

    fn capture(
        &self,
        mut pipes: Pipes,
        path: &Path,
        incarnation: Incarnation,
        log: Arc<LogSettings>,
    ) -> (oneshot::Sender<()>, OutputPause) {
        let pause = pipes.pause_handle();
        let (output, ended) = oneshot::channel();
        let path = path.clone();
        let logs = self.logs.with(log);
        let report = self.report.clone();
        tokio::spawn(async move {
            let stderr = capture(pipes, path, incarnation, ended, logs).await;
            // The send fails if the node is shutting down.
            let _ = report.send((incarnation, RunReport::Drained(stderr)));
        });
        (output, pause)
    }

    /// Replaces the spec of a run without restarting it. The new spec may differ only in settings that the node applies
    /// from outside the process, such as health checks.
    pub fn adapt(&mut self, incarnation: Incarnation, spec: Arc<ProcessSpec>) {
        let Some(run) = self.runs.get_mut(&incarnation) else {
            return;
        };
        if let (Some(worker), Some(mailbox)) = (&run.worker, &spec.mailbox) {
            worker.change(WorkerLimits::of(&run.path, mailbox, &spec));
        }
        let old = run.spec.checks();
        let new = spec.checks();
        let is_ready_new = run.spec.ready != spec.ready || old.ready != new.ready;
        let had_liveness = run.spec.alive.is_some();
        let had_recheck = old.ready.recheck.is_some();
        let has_new_check = match run.ready_at {
            None => is_ready_new && matches!(spec.ready, Ready::Exec { .. }),
            Some(_) if is_ready_new && (had_recheck || new.ready.recheck.is_some()) => true,
            Some(_) => run.spec.alive != spec.alive || old.alive_headers != new.alive_headers,
        };
        run.log.adapt(&spec);
        run.spec = spec;
        if has_new_check {
            // The spec has changed the health check, so withdraw any failure that the old check has reported. Then kill
            // the old check's command, which may hang, and start the new check.
            if run.checks.take().is_some() && run.ready_at.is_some() {
                let verdicts = [
                    had_liveness.then_some(RunReport::Checked(None)),
                    had_recheck.then_some(RunReport::Rechecked(None)),
                ];
                verdicts
                    .into_iter()
                    .flatten()
                    .for_each(|verdict| _ = self.report.send((incarnation, verdict)));
            }
            _ = self.report.send((incarnation, RunReport::KillProbe));
            run.fails_recheck = false;
            run.start_checks(incarnation, &self.report);
        }
    }

    /// The path and the spec of a run, if it has a process and is not being stopped.
    pub fn running(&self, incarnation: Incarnation) -> Option<(&Path, &Arc<ProcessSpec>)> {
        let run = self
            .runs
            .get(&incarnation)
            .filter(|run| run.process.is_some() && run.end.is_none() && !run.stopping)?;
        Some((&run.path, &run.spec))
    }

    fn note_end(&mut self, path: &Path, incarnation: Incarnation, spec: &ProcessSpec) {
        self.folders.discard(incarnation, spec);
        if let Some(memory) = self
            .memory_of_paths
            .get_mut(path)
            .filter(|memory| memory.newest == incarnation)
        {
            memory.ended = Some(Instant::now());
        }
    }

    fn refuse_start(&mut self, path: Path, incarnation: Incarnation, why: String) {
        let exit = Exit {
            stderr: Some(String::new()),
            ..Exit::new(ExitHow::StartFailed(why), Duration::ZERO)
        };
        let started = Vec::new();
        let age = Duration::ZERO;
        self.events.push_back(ChildEvent::Exited {
            path,
            incarnation,
            exit,
            started,
            age,
            may_be_service_stop: false,
        });
    }

    /// Passes each delivery to its worker.
    pub fn deliver(&mut self, deliveries: Vec<Hand>) {
        let mut of_each: BTreeMap<Incarnation, Vec<Hand>> = BTreeMap::new();
        for delivery in deliveries {
            of_each.entry(delivery.incarnation).or_default().push(delivery);
        }
        for (incarnation, deliveries) in of_each {
            if let Some(worker) = self.runs.get(&incarnation).and_then(|run| run.worker.as_ref()) {
                worker.deliver(deliveries);
            }
        }
    }

    /// Pauses or resumes reading from all workers.
    pub fn hold_workers(&mut self, holds: bool) {
        self.holds_workers.send_replace(holds);
    }

    /// Begins to stop a run. If `most` is set, it caps the grace period before SIGKILL. A worker gets a `stop` message
    /// on its socket before the stop signal.
    pub fn stop(&mut self, incarnation: Incarnation, most: Option<Duration>, outbox: &mut GuardQueue) {
        let Some(run) = self.runs.get_mut(&incarnation) else {
            return;
        };
        // Cancel the health checks. The `sd_notify` socket stays open, because the child may still send `STOPPING=1`.
        run.checks = None;
        run.draining = None;
        if run.ports.close() && most.is_none() && !run.stopping {
            run.drain(incarnation, &self.report, &self.board);
        }
        run.stopping = true;
        if run.draining.is_none() {
            self.begin_stop(incarnation, most, outbox);
        }
    }

    fn begin_stop(&mut self, incarnation: Incarnation, most: Option<Duration>, outbox: &mut GuardQueue) {
        let Some(run) = self.runs.get_mut(&incarnation) else {
            return;
        };
        if run.worker.is_some() && run.end.is_none() && run.spec.shutdown != Shutdown::BrutalKill {
            run.stop_worker(most, &self.machine);
        } else {
            self.send_stop(incarnation, most, outbox);
        }
    }

    fn send_stop(&mut self, incarnation: Incarnation, most: Option<Duration>, outbox: &mut GuardQueue) {
        let Some(run) = self.runs.get_mut(&incarnation) else {
            return;
        };
        let grace = match run.spec.shutdown {
            Shutdown::BrutalKill => return self.kill(incarnation, outbox),
            Shutdown::Grace(grace) => Some(most.map_or(grace, |most| grace.min(most))),
            Shutdown::Infinity => most,
        };
        run.latest_kill = if most.is_none() {
            grace.map(|grace| Instant::now() + grace + MAX_EXTENSION)
        } else {
            None
        };
        let signal = run.spec.stop_signal;
        let run = RunId { incarnation, probe: 0 };
        if outbox.withdraw(run) {
            return self.not_started(incarnation);
        }
        outbox.push_small(&ToGuard::Stop { run, signal, grace });
    }

    /// Orders a stop of all runs, and refuses all further starts.
    pub fn stop_all(&mut self, most: Duration, outbox: &mut GuardQueue) {
        self.stopping = true;
        for incarnation in self.runs.keys().copied().collect::<Vec<_>>() {
            self.stop(incarnation, Some(most), outbox);
        }
    }

    /// Orders SIGKILL for all processes of a run.
    pub fn kill(&mut self, incarnation: Incarnation, outbox: &mut GuardQueue) {
        if self.runs.contains_key(&incarnation) {
            self.kill_run(RunId { incarnation, probe: 0 }, outbox);
        }
    }

    fn kill_run(&mut self, run: RunId, outbox: &mut GuardQueue) {
        if !outbox.withdraw(run) {
            return outbox.push_small(&ToGuard::Kill { run });
        }
        match run.probe {
            0 => self.not_started(run.incarnation),
            _ => self.probe_ended(run, None),
        }
    }

    /// Orders a signal to the main process. Fails if the run has no process.
    pub fn signal(
        &mut self,
        incarnation: Incarnation,
        signal: Signal,
        outbox: &mut GuardQueue,
    ) -> io::Result<Signalled> {
        let run = self.runs.get_mut(&incarnation).filter(|run| run.end.is_none());
        let (process, run) = run.and_then(|run| Some((run.process?, run))).ok_or_else(|| {
            io::Error::other(format!(
                "run {incarnation} has no process here: it has not started yet, or it has ended"
            ))
        })?;
        run.terminated_by_operator |= signal == Signal::TERM;
        outbox.push_small(&ToGuard::Signal {
            run: RunId { incarnation, probe: 0 },
            signal,
        });
        Ok(Signalled {
            incarnation,
            pid: process.pid,
        })
    }

    /// Handles a message from the guard.
    pub fn handle_guard_message(&mut self, message: FromGuard, outbox: &mut GuardQueue) {
        self.dispatch_guard_message(message, outbox);
        self.publish_gone_sessions();
    }

    fn dispatch_guard_message(&mut self, message: FromGuard, outbox: &mut GuardQueue) {
        if let FromGuard::Started { run, .. }
        | FromGuard::NotStarted { run }
        | FromGuard::TooLate { run }
        | FromGuard::Ended { run, .. } = message
        {
            outbox.start_answered(run);
        }
        match message {
            FromGuard::Configured => {}
            FromGuard::Renewed { .. } | FromGuard::Here { .. } | FromGuard::Fenced { .. } => {
                self.events.push_back(ChildEvent::Guard(message));
            }
            FromGuard::Overdue { run } => {
                self.runs
                    .entry(run.incarnation)
                    .and_modify(LocalRun::note_stop_by_guard);
                self.events.push_back(ChildEvent::Guard(message));
            }
            FromGuard::Gone { session } => {
                self.gone.insert(session);
            }
            FromGuard::Started { run, pid, reaper } if run.probe == 0 => self.started(run.incarnation, pid, reaper),
            FromGuard::Started { .. } => {}
            FromGuard::MainEnded { run } if run.probe == 0 => self.main_ended(run.incarnation, outbox),
            FromGuard::MainEnded { run } => self.kill_run(run, outbox),
            FromGuard::NotStarted { run } if run.probe == 0 => self.not_started(run.incarnation),
            FromGuard::TooLate { run } if run.probe == 0 => {
                self.events.push_back(ChildEvent::Guard(message));
                self.not_started(run.incarnation);
            }
            FromGuard::NotStarted { run } | FromGuard::TooLate { run } => self.probe_ended(run, None),
            FromGuard::Ended { run, ending } if run.probe == 0 => self.ended(run.incarnation, ending, outbox),
            FromGuard::Ended { run, ending } => self.probe_ended(run, Some(&ending)),
        }
    }

    fn started(&mut self, incarnation: Incarnation, pid: u32, reaper: u32) {
        let Some(run) = self.runs.get_mut(&incarnation) else {
            return;
        };
        debug_assert!(
            run.process.is_none() && run.end.is_none(),
            "run {incarnation} must get at most one process for each start order"
        );
        let at = Instant::now();
        run.process = Some(MainProcess {
            pid,
            reaper,
            started: at,
        });
        // With `Ready::Started`, a run is ready as soon as it has started. A worker is the exception, because it
        // declares on its socket when it is ready.
        let is_ready = !run.stopping && run.worker.is_none() && run.spec.ready == Ready::Started;
        run.ready_at = is_ready.then_some(at);
        self.events.push_back(ChildEvent::Observed(Observation::Started {
            path: run.path.clone(),
            incarnation,
            pid,
            is_ready,
        }));
        run.begin_watching(incarnation, &self.report, &self.board);
        run.start_checks(incarnation, &self.report);
        if let (Some(worker), Ready::Started, false) = (&run.worker, &run.spec.ready, run.stopping) {
            worker.begun();
        }
        self.report_worker_ready(incarnation);
    }

    /// Reports the readiness of a worker, but only after the start of its process was reported. A fast worker may
    /// declare its readiness before the guard reports the start.
    fn report_worker_ready(&mut self, incarnation: Incarnation) {
        let Some(run) = self.runs.get_mut(&incarnation) else {
            return;
        };
        if run.process.is_none() || run.end.is_some() || run.stopping {
            return;
        }
        let Some(readiness) = run.worker_ready.take() else {
            return;
        };
        let path = run.path.clone();
        let makes_ready = run.spec.ready == Ready::Started;
        if makes_ready && run.ready_at.is_none() {
            self.ready(incarnation);
        }
        self.events.push_back(ChildEvent::Observed(Observation::WorkerReady {
            path,
            incarnation,
            readiness,
        }));
    }

    fn not_started(&mut self, incarnation: Incarnation) {
        if let Some(run) = self.runs.remove(&incarnation) {
            self.note_end(&run.path, incarnation, &run.spec);
            self.events.push_back(ChildEvent::Observed(Observation::NeverStarted {
                path: run.path,
                incarnation,
            }));
        }
    }

    /// Stops the processes that have outlived the main process.
    fn main_ended(&mut self, incarnation: Incarnation, outbox: &mut GuardQueue) {
        let Some(run) = self.runs.get_mut(&incarnation) else {
            return;
        };
        run.ports.close();
        if run.draining.take().is_some() || !run.stopping {
            self.begin_stop(incarnation, None, outbox);
        }
    }

    fn ended(&mut self, incarnation: Incarnation, ending: RunEnding, outbox: &mut GuardQueue) {
        self.note_oom_victims();
        let Some(run) = self.runs.get_mut(&incarnation) else {
            return;
        };
        run.checks = None;
        run.output = None;
        run.secret = None;
        run.draining = None;
        run.ports.close();
        let delay = run.report_delay(&ending);
        // A child that fails because it has filled the disk must not escalate and move before the leader knows that.
        let has_failed = !run.stopping && matches!(ending.how, EndedHow::Code(1..));
        if delay.is_some() || has_failed {
            run.is_delayed = true;
            let report = self.report.clone();
            let disk = self.disk.clone();
            tokio::spawn(async move {
                match delay {
                    Some(delay) => tokio::time::sleep(delay).await,
                    None => disk.until_filler_is_known().await,
                }
                _ = report.send((incarnation, RunReport::DelayOver));
            });
        }
        run.end = Some((ending, Instant::now()));
        if let Some(worker) = &run.worker {
            worker.ended();
        }
        if let Some(probe) = run.probe.as_ref().map(|probe| probe.number) {
            self.kill_run(RunId { incarnation, probe }, outbox);
        }
        self.finish(incarnation);
    }

    fn probe_ended(&mut self, run: RunId, ending: Option<&RunEnding>) {
        let Some(owner) = self.runs.get_mut(&run.incarnation) else {
            return;
        };
        if let Some(probe) = owner.probe.take_if(|probe| probe.number == run.probe) {
            // If the run is being killed because it was not ready in time, the kill also makes this health check fail.
            // Keep the error of the previous check then, which says why the run was not ready.
            let is_cut_short = owner.unready.is_some() && owner.probe_failure.is_some();
            if let Some(ending) = ending {
                let failure = probe.failure(ending);
                if !is_cut_short {
                    owner.probe_failure.clone_from(&failure);
                }
                // The send fails if the task that requested this health check was cancelled.
                _ = probe.reply.send(failure.map_or(Ok(()), Err));
            }
            if let Some((command, reply)) = owner.next_probe.take() {
                _ = self.report.send((run.incarnation, RunReport::Probe(command, reply)));
            }
        }
        self.finish(run.incarnation);
    }

    /// Passes on the guard's reports that all processes of a session are gone. Each report is held back until the exits
    /// of that session's runs were passed on, which happens only after their output has been read.
    fn publish_gone_sessions(&mut self) {
        let runs = &self.runs;
        let counts = |run: &LocalRun, session| run.setup.session() == session && !run.setup.survives_disconnect();
        let over = |session: &SessionId| !runs.values().any(|run| counts(run, *session));
        for session in self.gone.extract_if(.., over) {
            self.events.push_back(ChildEvent::Guard(FromGuard::Gone { session }));
        }
    }

    /// Handles a report from one of the tasks of a run.
    pub fn take_report(&mut self, incarnation: Incarnation, report: RunReport, outbox: &mut GuardQueue) {
        let Some(run) = self.runs.get_mut(&incarnation) else {
            return;
        };
        match report {
            RunReport::Ready => self.ready(incarnation),
            RunReport::Unready(within, failure) => {
                if run.end.is_none() && !run.stopping {
                    run.unready = Some(within);
                    run.probe_failure = failure.or(run.probe_failure.take());
                    self.kill(incarnation, outbox);
                }
            }
            RunReport::Checked(failure) => {
                if run.end.is_none() && !run.stopping {
                    let path = run.path.clone();
                    self.events.push_back(ChildEvent::Observed(Observation::Checked {
                        path,
                        incarnation,
                        failure,
                    }));
                }
            }
            RunReport::Rechecked(failure) => {
                run.fails_recheck = failure.is_some();
                if run.end.is_none() && !run.stopping {
                    let path = run.path.clone();
                    self.events.push_back(ChildEvent::Observed(Observation::Rechecked {
                        path,
                        incarnation,
                        failure,
                    }));
                }
            }
            RunReport::Extend(time) => {
                if let Some(latest) = run.latest_kill {
                    let time = time.min(latest.saturating_duration_since(Instant::now()));
                    outbox.push_small(&ToGuard::Extend {
                        run: RunId { incarnation, probe: 0 },
                        time,
                    });
                }
            }
            // Nobody waits for the result of this health check any more, so do not start its command.
            RunReport::Probe(_, reply) if reply.is_closed() => {}
            RunReport::Probe(command, reply) if run.probe.is_some() => run.next_probe = Some((command, reply)),
            RunReport::Probe(command, reply) => self.probe(incarnation, &command, reply, outbox),
            RunReport::KillProbe => {
                run.next_probe = None;
                if let Some(probe) = run.probe.as_ref().map(|probe| probe.number) {
                    self.kill_run(RunId { incarnation, probe }, outbox);
                }
            }
            RunReport::Drained(stderr) => run.stderr = Some(stderr),
            RunReport::ConnectionsOver => {
                if run.draining.take().is_some() {
                    self.begin_stop(incarnation, None, outbox);
                }
            }
            RunReport::DelayOver => run.is_delayed = false,
            RunReport::WorkerReady(readiness) => {
                run.worker_ready = Some(readiness);
                self.report_worker_ready(incarnation);
            }
            RunReport::Settled(settlements) => {
                self.events.push_back(ChildEvent::Settled {
                    incarnation,
                    settlements,
                });
            }
            RunReport::Kill(verdict) => {
                if run.end.is_none() && !run.stopping {
                    tracing::warn!(path = %run.path, %incarnation, ?verdict, "a worker is killed");
                    run.verdict = Some(verdict);
                    self.kill(incarnation, outbox);
                }
            }
            RunReport::StopSent(most) => self.send_stop(incarnation, most, outbox),
            RunReport::Closed(remains) => run.remains = Some(remains),
        }
        self.finish(incarnation);
        self.publish_gone_sessions();
    }

    fn ready(&mut self, incarnation: Incarnation) {
        let Some(run) = self
            .runs
            .get_mut(&incarnation)
            .filter(|run| run.end.is_none() && !run.stopping)
        else {
            return;
        };
        run.ready_at = Some(Instant::now());
        run.start_checks(incarnation, &self.report);
        self.events.push_back(ChildEvent::Observed(Observation::Ready {
            path: run.path.clone(),
            incarnation,
        }));
    }

    fn probe(
        &mut self,
        incarnation: Incarnation,
        command: &Command,
        reply: oneshot::Sender<CheckResult>,
        outbox: &mut GuardQueue,
    ) {
        let Some(run) = self
            .runs
            .get_mut(&incarnation)
            .filter(|run| run.end.is_none() && !run.stopping)
        else {
            return;
        };
        run.probes = run.probes.checked_add(1).unwrap_or(1);
        let order = run.setup.order(run.probes, command);
        let probe = Probe::new(run.probes, reply).map_err(|error| error.to_string());
        match probe.and_then(|(probe, output)| outbox.push(&ToGuard::Start(order), output).map(|()| probe)) {
            Ok(probe) => run.probe = Some(probe),
            Err(why) => run.probe_failure = Some(format!("could not be started: {why}")),
        }
    }

    /// Reports the exit of a run and forgets the run, if nothing of it is pending. All its processes, including a
    /// running health check, must be gone, and its output and its worker socket must be read to the end.
    fn finish(&mut self, incarnation: Incarnation) {
        let Some(run) = self.runs.get(&incarnation) else { return };
        if run.end.is_none() || run.stderr.is_none() || run.remains.is_none() || run.probe.is_some() || run.is_delayed {
            return;
        }
        let Some(run) = self.runs.remove(&incarnation) else {
            return;
        };
        self.note_end(&run.path, incarnation, &run.spec);
        let (Some((ending, at)), Some(stderr)) = (run.end.clone(), run.stderr.clone()) else {
            return;
        };
        let started = run.accused(&ending);
        let age = at.elapsed();
        let may_be_service_stop = ending.may_be_service_stop();
        let exit = Exit {
            ran: run.ran(&ending, at),
            healthy: run.healthy(&ending, at),
            out_of_memory: if run.is_oom_victim || ending.out_of_memory {
                OutOfMemory::Yes
            } else {
                OutOfMemory::No
            },
            left_behind: ending.left_behind,
            limit: ending.limit,
            probe_failure: run.unready.and(run.probe_failure.clone()),
            refused_line: run.remains.as_ref().and_then(|remains| remains.refused.clone()),
            unstarted: run
                .remains
                .as_ref()
                .map(|remains| remains.unstarted.clone())
                .unwrap_or_default(),
            stderr: Some(stderr),
            how: run.how(ending),
        };
        self.events.push_back(ChildEvent::Exited {
            path: run.path,
            incarnation,
            exit,
            started,
            age,
            may_be_service_stop,
        });
    }

    fn note_oom_victims(&mut self) {
        for pid in self.kernel_log.iter_mut().flat_map(KernelLog::new_victims) {
            for run in self.runs.values_mut().filter(|run| run.end.is_none()) {
                run.is_oom_victim |= run.process.is_some_and(|process| process.pid == pid);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use pando_node_guard::GuardLock;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_path_that_never_runs_again_is_forgotten_with_its_logs() {
        let data = tempfile::tempdir().unwrap();
        let lock = GuardLock::acquire(data.path(), Duration::ZERO).unwrap();
        let options = ChildOptions::new("n1".parse().unwrap(), data.path().into(), "mark".into(), lock).unwrap();
        let mut table = RunTable::new(&options, tokio::sync::mpsc::unbounded_channel().0).unwrap();
        let spec = Arc::new(ProcessSpec::new(Command {
            program: "true".into(),
            args: Vec::new(),
        }));
        let mut outbox = GuardQueue::default();
        let mut start = |table: &mut RunTable, path: &str, number| {
            let path = path.parse().unwrap();
            let incarnation = Incarnation(number);
            table.start(
                RunStart {
                    path,
                    incarnation,
                    session: SessionId(1),
                    spec: spec.clone(),
                },
                None,
                &mut outbox,
            );
        };
        let paths = |table: &RunTable| table.memory_of_paths.keys().map(Path::to_string).collect::<Vec<_>>();
        start(&mut table, "/deleted/a", 1);
        start(&mut table, "/running/a", 2);
        table.not_started(Incarnation(1));
        tokio::time::advance(LOGS_KEPT_FOR / 2).await;
        start(&mut table, "/running/b", 3);
        assert_eq!(paths(&table), ["/deleted/a", "/running/a", "/running/b"]);
        tokio::time::advance(LOGS_KEPT_FOR).await;
        start(&mut table, "/running/c", 4);
        assert_eq!(paths(&table), ["/running/a", "/running/b", "/running/c"]);
    }
}
