//! Tracks each run from its start order until all its processes are gone.

mod handover;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pando_node_guard::cgroups::Cgroups;
use pando_node_guard::messages::{FromGuard, RunEnding, RunId, ToGuard};
use pando_node_host::threads::Pool;
use pando_node_telemetry::traces::{Handling, Traces};
use pando_protocol::cause::{Exit, ExitHow};
use pando_protocol::ids::{Incarnation, Path, SessionId};
use pando_protocol::mail::DeliveredMessage;
use pando_protocol::session::Observation;
use pando_protocol::spec::{OnDisconnect, ProcessSpec, Signal};
use tokio::sync::watch;
use tokio::time::Instant;

use super::environment::{BaseEnvironment, RunIdentity, Sockets};
use super::guard_queue::GuardQueue;
use super::notify::NotifySocket;
use super::oom::KernelLog;
use super::ports::RunPorts;
use super::preparing::Preparations;
use super::run::{LocalRun, NO_PROBE, RunContext, RunInput, RunOutput, RunRules, RunServices, main_id};
use super::setup::RunSetup;
use super::{ChildOptions, ChildrenError, Confining, StartedRun, Victims};
use crate::logs::capture::Pipes;
use crate::logs::expiry::LOGS_KEPT_FOR;
use crate::logs::writer::LogWriter;
use crate::messages::{ChildEvent, FenceScope, Reporter, RunReport, RunStart, Signalled};
use crate::own_folder::RunFolders;
use crate::task_streams::terminal::Terminal;
use crate::worker::WorkerHandle;
use crate::worker::limits::WorkerLimits;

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
    confining: Arc<Confining>,
    services: RunServices,
    /// When old paths were last forgotten.
    forgot_at: Instant,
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
            folders: RunFolders::new(options.data.join("work"), &options.mark),
            cgroups: options.cgroups.clone(),
            confining: options.confining.clone(),
            services: RunServices {
                machine: options.machine.clone(),
                logs: LogWriter::start(options.disk.clone(), options.log_file_bytes)
                    .map_err(cannot("start the thread that writes logs"))?,
                disk: options.disk.clone(),
                report,
                board: options.board.clone(),
            },
            forgot_at: Instant::now(),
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

    fn states(&self) -> impl Iterator<Item = &RunRules> {
        self.runs.values().map(LocalRun::state)
    }

    /// The reapers of all runs.
    pub fn reapers(&self) -> Vec<u32> {
        self.states()
            .filter_map(RunRules::process)
            .map(|process| process.reaper)
            .collect()
    }

    /// The processes that the node must kill if its guard is late. It is `None` if the runs have ended.
    pub fn victims(&self, scope: FenceScope) -> Option<Victims> {
        let started = |(incarnation, run): (&Incarnation, &LocalRun)| {
            Some(StartedRun {
                incarnation: *incarnation,
                reaper: run.state().living_process()?.reaper,
            })
        };
        match scope {
            FenceScope::Runs(overdue) => {
                let living = self.runs.iter().filter(|(_, run)| !run.state().has_ended());
                let (victims, others): (Vec<_>, Vec<_>) = living.partition(|(number, _)| overdue.contains(number));
                match victims.into_iter().map(started).collect::<Option<Vec<_>>>() {
                    Some(victims) if victims.is_empty() => None,
                    Some(victims) => Some(Victims::Only(victims)),
                    // If the guard has not reported a start, that run may be any process that this node does not know.
                    None => Some(Victims::AllBut(others.into_iter().filter_map(started).collect())),
                }
            }
            FenceScope::Session => {
                let surviving = self.runs.iter().filter(|(_, run)| run.setup().survives_disconnect());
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
        if outbox.withdraw(main_id(incarnation)) {
            self.handle(incarnation, RunInput::NotStarted, outbox);
        }
    }

    /// Forgets all runs after the guard was lost, because their processes were killed with it.
    pub fn abandon(&mut self) {
        self.runs.clear();
        self.events.clear();
    }

    /// Queues the guard's order to start a run.
    pub fn start(&mut self, start: RunStart, prepared: Preparations, outbox: &mut GuardQueue) {
        let RunStart {
            path,
            incarnation,
            spec,
            ..
        } = start.clone();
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
        if let Err(why) = self.try_start(&start, prepared, outbox) {
            self.note_end(&path, incarnation, &spec);
            self.refuse_start(path, incarnation, why);
        }
    }

    fn try_start(&mut self, start: &RunStart, prepared: Preparations, outbox: &mut GuardQueue) -> Result<(), String> {
        let &RunStart {
            ref path,
            incarnation,
            session,
            ref spec,
            not_before,
        } = start;
        // Register the run's sockets, pipes and tasks with the runtime for ordinary work, so that they cannot delay the
        // thread that renews the lease.
        let threads = Pool::Work.handle();
        let _on_them = threads.enter();
        self.confining.admit(spec)?;
        let ports = RunPorts::assign(path, spec, |port| self.runs.values().any(|run| run.has_port(port)))?;
        let notify = spec.notifies().then(NotifySocket::make).transpose();
        let notify = notify.map_err(|error| format!("cannot make its notify socket: {error}"))?;
        let (pipes, ends) = self.open_streams(path, incarnation, spec)?;
        let mail = spec.mailbox.as_ref().zip(prepared.socket);
        let (secret, entry) = self
            .node_socket
            .as_ref()
            .map(|_| self.services.board.secrets.issue(path, spec))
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
        if self.confining.applies_to(spec) {
            setup.confine(spec, &self.confining, prepared.confined);
        }
        if let Some(child) = spec
            .exec
            .as_ref()
            .and_then(|exec| self.runs.get(&self.memory_of_paths.get(&exec.child)?.newest))
        {
            setup.borrow_variables(child.setup());
        }
        let mut order = setup.order(NO_PROBE, &spec.command);
        order.not_before = not_before;
        if let Err(error) = outbox.push(&ToGuard::Start(order), ends) {
            pipes.discard();
            return Err(format!("its command and environment cannot be handed over: {error}"));
        }
        let rules = RunRules::new(path.clone(), incarnation, Arc::clone(spec), mail.is_some());
        let output = RunOutput::capture(pipes, &rules, &self.services);
        let worker = mail.map(|(mailbox, socket)| {
            let limits = WorkerLimits::of(path, mailbox, spec);
            let handling = Handling::new(self.traces.clone());
            WorkerHandle::open(
                socket,
                limits,
                path,
                incarnation,
                self.services.report.clone(),
                self.holds_workers.subscribe(),
                handling,
            )
        });
        let run = LocalRun::new(rules, setup, ports, notify, entry, worker, output);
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
            let output =
                self.services
                    .board
                    .tasks
                    .attach(path, run, abandon_after, terminal.keyboard, Some(terminal.window));
            return Ok((pipes.on_terminal(terminal.screen).attached(output), terminal.ends));
        }
        let attached = self.services.board.tasks.open(path, run, abandon_after);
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

    /// Replaces the spec of a run without restarting it. The new spec may differ only in settings that the node applies
    /// from outside the process, such as health checks.
    pub fn adapt(&mut self, incarnation: Incarnation, spec: Arc<ProcessSpec>, outbox: &mut GuardQueue) {
        self.handle(incarnation, RunInput::Adapt(spec), outbox);
    }

    /// The path and the spec of a run, if it has a process and is not being stopped.
    pub fn running(&self, incarnation: Incarnation) -> Option<(&Path, &Arc<ProcessSpec>)> {
        let run = self.runs.get(&incarnation)?.state();
        run.is_running().then_some((run.path(), run.spec()))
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
    pub fn deliver(&mut self, deliveries: Vec<DeliveredMessage>) {
        let mut of_each: BTreeMap<Incarnation, Vec<DeliveredMessage>> = BTreeMap::new();
        for delivery in deliveries {
            of_each.entry(delivery.incarnation).or_default().push(delivery);
        }
        for (incarnation, deliveries) in of_each {
            if let Some(worker) = self.runs.get(&incarnation).and_then(LocalRun::worker) {
                worker.deliver(deliveries);
            }
        }
    }

    /// Tells the workers of a session which deliveries were cancelled. Other sessions use the same numbers.
    pub fn cancel(&self, session: SessionId, deliveries: Vec<u64>) {
        let deliveries = Arc::<[u64]>::from(deliveries);
        for run in self.runs.values() {
            if let Some(worker) = run.worker()
                && run.setup().session() == session
            {
                worker.cancel(deliveries.clone());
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
        self.with_run(incarnation, outbox, |run, context| run.stop(most, context));
    }

    /// Begins to stop a worker, which has up to `limit` for its messages before the stop signal.
    pub fn finish(&mut self, incarnation: Incarnation, limit: Duration, outbox: &mut GuardQueue) {
        self.with_run(incarnation, outbox, |run, context| run.finish(limit, context));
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
        self.handle(incarnation, RunInput::Kill, outbox);
    }

    /// Orders a signal to the main process. Fails if the run has no process.
    pub fn signal(
        &mut self,
        incarnation: Incarnation,
        signal: Signal,
        outbox: &mut GuardQueue,
    ) -> io::Result<Signalled> {
        let run = self.runs.get(&incarnation);
        let process = run.and_then(|run| run.state().living_process()).ok_or_else(|| {
            io::Error::other(format!(
                "run {incarnation} has no process here: it has not started yet, or it has ended"
            ))
        })?;
        self.handle(incarnation, RunInput::Signal(signal), outbox);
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
                self.handle(run.incarnation, RunInput::Overdue, outbox);
                self.events.push_back(ChildEvent::Guard(message));
            }
            FromGuard::Gone { session } => {
                self.gone.insert(session);
            }
            FromGuard::Started { run, pid, reaper } if run.probe == NO_PROBE => {
                self.handle(run.incarnation, RunInput::Started { pid, reaper }, outbox);
            }
            FromGuard::Started { .. } => {}
            FromGuard::MainEnded { run } if run.probe == NO_PROBE => {
                self.handle(run.incarnation, RunInput::MainEnded, outbox);
            }
            FromGuard::MainEnded { run } => outbox.push_small(&ToGuard::Kill { run }),
            FromGuard::NotStarted { run } if run.probe == NO_PROBE => {
                self.handle(run.incarnation, RunInput::NotStarted, outbox);
            }
            FromGuard::TooLate { run } if run.probe == NO_PROBE => {
                self.events.push_back(ChildEvent::Guard(message));
                self.handle(run.incarnation, RunInput::NotStarted, outbox);
            }
            FromGuard::NotStarted { run } | FromGuard::TooLate { run } => self.probe_ended(run, None, outbox),
            FromGuard::Ended { run, ending } if run.probe == NO_PROBE => {
                self.note_oom_victims();
                self.handle(run.incarnation, RunInput::Ended(ending), outbox);
            }
            FromGuard::Ended { run, ending } => self.probe_ended(run, Some(&ending), outbox),
        }
    }

    fn probe_ended(&mut self, id: RunId, ending: Option<&RunEnding>, outbox: &mut GuardQueue) {
        self.with_run(id.incarnation, outbox, |run, context| {
            run.probe_ended(id.probe, ending, context);
        });
    }

    /// Passes on the guard's reports that all processes of a session are gone. Each report is held back until the exits
    /// of that session's runs were passed on, which happens only after their output has been read.
    fn publish_gone_sessions(&mut self) {
        let runs = &self.runs;
        let counts = |run: &LocalRun, session| run.setup().session() == session && !run.setup().survives_disconnect();
        let over = |session: &SessionId| !runs.values().any(|run| counts(run, *session));
        for session in self.gone.extract_if(.., over) {
            self.events.push_back(ChildEvent::Guard(FromGuard::Gone { session }));
        }
    }

    /// Handles a report from one of the tasks of a run.
    pub fn take_report(&mut self, incarnation: Incarnation, report: RunReport, outbox: &mut GuardQueue) {
        if !self.runs.contains_key(&incarnation) {
            return;
        }
        match report {
            // Nobody waits for the result of this health check any more, so do not start its command.
            RunReport::Probe(_, reply) if reply.is_closed() => {}
            report => self.handle(incarnation, RunInput::Report(report), outbox),
        }
        self.publish_gone_sessions();
    }

    fn handle(&mut self, incarnation: Incarnation, input: RunInput, outbox: &mut GuardQueue) {
        self.with_run(incarnation, outbox, |run, context| run.handle(input, context));
    }

    /// Lets a run act, and forgets it if it has finished. An unknown run is ignored.
    fn with_run(
        &mut self,
        incarnation: Incarnation,
        outbox: &mut GuardQueue,
        act: impl FnOnce(&mut LocalRun, &mut RunContext<'_>),
    ) {
        let Some(run) = self.runs.get_mut(&incarnation) else {
            return;
        };
        let mut context = RunContext::new(&self.services, outbox, &mut self.events);
        act(run, &mut context);
        if context.is_finished()
            && let Some(run) = self.runs.remove(&incarnation)
        {
            self.note_end(run.state().path(), incarnation, run.state().spec());
        }
    }

    fn note_oom_victims(&mut self) {
        for pid in self.kernel_log.iter_mut().flat_map(KernelLog::new_victims) {
            for run in self.runs.values_mut() {
                run.note_oom_victim(pid);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use pando_node_guard::GuardLock;
    use pando_protocol::spec::Command;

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
                    not_before: None,
                },
                Preparations::default(),
                &mut outbox,
            );
        };
        let paths = |table: &RunTable| table.memory_of_paths.keys().map(Path::to_string).collect::<Vec<_>>();
        start(&mut table, "/deleted/a", 1);
        start(&mut table, "/running/a", 2);
        table.handle(Incarnation(1), RunInput::NotStarted, &mut GuardQueue::default());
        tokio::time::advance(LOGS_KEPT_FOR / 2).await;
        start(&mut table, "/running/b", 3);
        assert_eq!(paths(&table), ["/deleted/a", "/running/a", "/running/b"]);
        tokio::time::advance(LOGS_KEPT_FOR).await;
        start(&mut table, "/running/c", 4);
        assert_eq!(paths(&table), ["/running/a", "/running/b", "/running/c"]);
    }
}
