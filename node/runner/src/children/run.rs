//! The state of one run on this node, and the start of its checks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use pando_node_guard::SparedProcesses;
use pando_node_guard::messages::{EndedHow, RunEnding};
use pando_node_host::threads::Pool;
use pando_protocol::cause::ExitHow;
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::mail::Readiness;
use pando_protocol::spec::{Command, ProcessSpec, Ready, Shutdown};
use rustix::process::Pid;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::Machine;
use super::board::{BoardEntry, RunBoard, ShownRun};
use super::liveness::{await_trigger, watch_liveness};
use super::notify::{NoticeWatch, NotifySocket};
use super::ports::RunPorts;
use super::probe::{CheckResult, Probe, Prober};
use super::ready::{await_readiness, recheck_readiness};
use super::secrets::SecretEntry;
use super::setup::RunSetup;
use super::subprocesses::stop_subprocesses;
use super::usage::UsageMeter;
use crate::logs::capture::OutputPause;
use crate::logs::writer::LogSettings;
use crate::messages::{KillReason, Remains, Reporter, RunReport};
use crate::worker::WorkerHandle;

/// A service manager such as systemd may send SIGTERM to the node and to all its children at once. If a child seems to
/// have ended that way, the report of its exit is delayed for this long. The node's own SIGTERM should arrive
/// meanwhile, so that the exit is not counted as a crash.
const SIGNAL_SPREAD: Duration = Duration::from_millis(250);
/// How long the report of an exit with code 0 is delayed. A service manager that stops the node may send SIGTERM to the
/// child first, and the child may then exit with 0. The delay lets the node get its own SIGTERM and report the exit as
/// a stop. It is short, because most programs that exit with 0 have simply finished.
const CLEAN_EXIT_SPREAD: Duration = Duration::from_millis(100);

/// The state of a run on this node. It exists from the order to start until all processes of the run, including those
/// of its health checks, are gone and its output has been read.
pub struct LocalRun {
    /// The child.
    pub path: Path,
    /// The spec of the run.
    pub spec: Arc<ProcessSpec>,
    /// The environment, folder, user and limits with which the run and its health check commands start.
    pub setup: RunSetup,
    /// The ports of the run.
    pub ports: Arc<RunPorts>,
    /// The task that waits for the run's open connections before the run is stopped.
    pub draining: Option<AbortOnDropHandle<()>>,
    /// The run's `sd_notify` socket. The task in `listener` reads it once the process has started.
    pub notify: Option<NotifySocket>,
    /// The main process, or `None` until it has started.
    pub process: Option<MainProcess>,
    /// When the run became ready.
    pub ready_at: Option<Instant>,
    /// Whether the run was last reported as failing its repeated readiness check.
    pub fails_recheck: bool,
    /// The readiness timeout, if the run was killed for exceeding it.
    pub unready: Option<Duration>,
    /// The task that checks the run's readiness or liveness.
    pub checks: Option<AbortOnDropHandle<()>>,
    /// The task that reads the notify socket.
    pub listener: Option<AbortOnDropHandle<()>>,
    notices: NoticeWatch,
    shown: Option<BoardEntry>,
    /// The registration of the secret with which the run authenticates on the node's socket. Dropping it revokes the
    /// secret.
    pub secret: Option<SecretEntry>,
    pub log: Arc<LogSettings>,
    /// The latest time at which a stopping run gets SIGKILL, even if it asks for more time with `EXTEND_TIMEOUT_USEC=`.
    pub latest_kill: Option<Instant>,
    /// A health check command that starts once the previous one has ended, and the channel for its result.
    pub next_probe: Option<(Command, oneshot::Sender<CheckResult>)>,
    /// The number of health check commands that were started for this run.
    pub probes: u32,
    /// The health check command that is running.
    pub probe: Option<Probe>,
    /// Why the last health check failed.
    pub probe_failure: Option<String>,
    /// Whether the kernel has logged that it killed the main process for lack of memory.
    pub is_oom_victim: bool,
    /// Whether an operator has sent SIGTERM to the run.
    pub terminated_by_operator: bool,
    /// Whether the run has ended, but the report of its exit is still held back in case the whole node is being stopped
    /// too. [`Self::report_delay`] gives the length of that delay.
    pub is_delayed: bool,
    /// Whether the run was asked to stop. Its readiness no longer matters then.
    pub stopping: bool,
    /// The connection to the worker, if the run has a mailbox.
    pub worker: Option<WorkerHandle>,
    /// The task that sends the stop signal to the subprocesses of a worker.
    subprocess_stop: Option<AbortOnDropHandle<()>>,
    /// The delivery settings, such as the prefetch, that the worker sent when it declared itself ready. They wait here
    /// until the start of its process has been reported to the cluster.
    pub worker_ready: Option<Readiness>,
    /// The reason why this node killed the worker, for example because it hung on a message.
    pub verdict: Option<KillReason>,
    /// The messages that the worker left unfinished. This is set once the node has read everything from the worker's
    /// socket.
    pub remains: Option<Remains>,
    /// Dropping this tells the task that captures the output that all processes are gone.
    pub output: Option<oneshot::Sender<()>>,
    /// Ends the reading of the output for a handover.
    pub output_pause: OutputPause,
    /// The last lines of standard error, once the output is read.
    pub stderr: Option<String>,
    /// How the run ended, and when the guard's report arrived.
    pub end: Option<(RunEnding, Instant)>,
}

/// The main process of a run.
#[derive(Clone, Copy)]
pub struct MainProcess {
    /// The process id.
    pub pid: u32,
    /// The process id of the reaper.
    pub reaper: u32,
    /// When the guard's report of the start arrived.
    pub started: Instant,
}

impl LocalRun {
    /// Creates the state of a run whose start was just ordered.
    pub fn new(
        path: Path,
        spec: Arc<ProcessSpec>,
        setup: RunSetup,
        ports: RunPorts,
        notify: Option<NotifySocket>,
        worker: Option<WorkerHandle>,
        (output, output_pause): (oneshot::Sender<()>, OutputPause),
    ) -> Self {
        Self {
            path,
            spec,
            setup,
            ports: Arc::new(ports),
            draining: None,
            notices: notify.as_ref().map(NotifySocket::watch).unwrap_or_default(),
            notify,
            process: None,
            ready_at: None,
            fails_recheck: false,
            unready: None,
            checks: None,
            listener: None,
            shown: None,
            secret: None,
            log: Arc::default(),
            latest_kill: None,
            next_probe: None,
            probes: 0,
            probe: None,
            probe_failure: None,
            is_oom_victim: false,
            terminated_by_operator: false,
            is_delayed: false,
            stopping: false,
            remains: worker.is_none().then(Remains::default),
            worker,
            subprocess_stop: None,
            worker_ready: None,
            verdict: None,
            output: Some(output),
            output_pause,
            stderr: None,
            end: None,
        }
    }

    /// Starts to read the run's `sd_notify` socket. Also adds the run to `board`, the shared list from which the rest
    /// of the node reads the ports, status and resource usage of runs.
    pub fn begin_watching(&mut self, incarnation: Incarnation, reporter: &Reporter, board: &RunBoard) {
        let Some((main, reaper)) = self.main_and_reaper() else {
            return;
        };
        self.listener = self
            .notify
            .clone()
            .map(|socket| spawn(socket.listen(main, reaper, self.prober(incarnation, reporter))));
        board.ports.show(incarnation, main, &self.ports);
        board.outside_folders.note_start(&self.path, &self.spec);
        let meter = UsageMeter::new(self.setup.cgroup(), reaper, self.spec.resource_limits());
        self.shown = Some(board.show(
            incarnation,
            ShownRun {
                path: self.path.clone(),
                main,
                notices: self.notices.clone(),
                meter,
            },
        ));
    }

    /// Starts the checks that apply now, and cancels earlier ones. A run is checked for readiness first, and for
    /// liveness once it is ready.
    pub fn start_checks(&mut self, incarnation: Incarnation, reporter: &Reporter) {
        if self.ready_at.is_some() {
            self.ports.open();
        }
        let prober = self.prober(incarnation, reporter);
        let notices = self.notices.clone();
        let ready = self.spec.ready.clone();
        let options = self.spec.checks().clone();
        self.checks = match (self.ready_at, &self.spec.ready) {
            _ if self.process.is_none() || self.stopping || self.end.is_some() => None,
            (None, Ready::Started) => None,
            (None, _) => Some(spawn(await_readiness(ready, options.ready, prober, notices))),
            (Some(_), _) if self.spec.alive.is_none() && !self.spec.notifies() && options.ready.recheck.is_none() => {
                None
            }
            (Some(_), _) => {
                let alive = self.spec.alive.as_deref().cloned();
                let trigger =
                    (alive.is_none() && self.spec.notifies()).then(|| await_trigger(prober.clone(), notices.clone()));
                let liveness = alive.map(|alive| watch_liveness(alive, options.alive_headers, prober.clone(), notices));
                let readiness = recheck_readiness(ready, options.ready, prober, self.fails_recheck);
                Some(spawn(async {
                    _ = tokio::join!(OptionFuture::from(liveness), OptionFuture::from(trigger), readiness);
                }))
            }
        };
    }

    /// Marks the run as stopping after the guard has sent it the stop signal. The guard does that if the lease was not
    /// renewed for as long as the spec's `stop_after`.
    pub fn note_stop_by_guard(&mut self) {
        self.stopping = true;
        self.checks = None;
        self.draining = None;
        self.ports.close();
    }

    /// Starts to wait for the open connections of the run's service, unless the spec allows no time for that.
    pub fn drain(&mut self, incarnation: Incarnation, reporter: &Reporter, board: &RunBoard) {
        if self.spec.shutdown == Shutdown::BrutalKill {
            return;
        }
        let Some(service) = self.spec.service.as_ref() else {
            return;
        };
        let limit = service.drain;
        let ports = self.ports.clone();
        let board = board.ports.clone();
        let reporter = reporter.clone();
        let is_alone = self.path.index().is_none() && self.spec.parameters().is_none();
        self.draining = Some(spawn(async move {
            board.drain(&ports, limit, is_alone).await;
            _ = reporter.send((incarnation, RunReport::ConnectionsOver));
        }));
    }

    /// Asks a worker to stop. Its subprocesses get the stop signal once its handlers have finished. In a container, or
    /// with `stop_group = false`, only the main process gets it.
    pub fn stop_worker(&mut self, most: Option<Duration>, machine: &Arc<dyn Machine>) {
        let Some(worker) = &self.worker else { return };
        if self.subprocess_stop.is_none()
            && self.spec.image.is_none()
            && !self.spec.stops_only_main
            && let Some((main, reaper)) = self.main_and_reaper()
        {
            let spared = SparedProcesses::new(main, reaper, self.spec.stop_signal, machine.now());
            let grace = self.spec.shutdown.limit().into_iter().chain(most).min();
            self.subprocess_stop = Some(spawn(stop_subprocesses(
                machine.clone(),
                spared,
                worker.watch_handling(),
                grace,
            )));
        }
        worker.stop(most);
    }

    fn main_and_reaper(&self) -> Option<(Pid, Pid)> {
        let pid = |number: u32| Pid::from_raw(number.try_into().ok()?);
        self.process
            .and_then(|process| pid(process.pid).zip(pid(process.reaper)))
    }

    fn prober(&self, incarnation: Incarnation, reporter: &Reporter) -> Prober {
        Prober {
            incarnation,
            reporter: reporter.clone(),
            ports: self.ports.clone(),
            turn: Arc::default(),
        }
    }

    /// How long to delay the report of this exit, or `None` to report it at once. A service manager that stops the node
    /// may send SIGTERM to the run slightly earlier than to the node. The delay lets the node report its shutdown
    /// first, so that the cluster does not count the exit as a crash.
    pub fn report_delay(&self, ending: &RunEnding) -> Option<Duration> {
        if self.stopping || self.terminated_by_operator || ending.killed {
            return None;
        }
        match ending.how {
            _ if ending.may_be_service_stop() => Some(SIGNAL_SPREAD),
            EndedHow::Code(0) if ending.ran > CLEAN_EXIT_SPREAD => Some(CLEAN_EXIT_SPREAD),
            _ => None,
        }
    }

    /// How long the main process ran.
    pub fn ran(&self, ending: &RunEnding, at: Instant) -> Duration {
        match (&ending.how, ending.ran, self.process) {
            // The reaper measures the run time. If the reaper died, compute the time from the start instead.
            (EndedHow::ReaperLost | EndedHow::Signal(_), Duration::ZERO, Some(process)) => {
                at.saturating_duration_since(process.started)
            }
            (_, ran, _) => ran,
        }
    }

    /// How long the run was ready.
    pub fn healthy(&self, ending: &RunEnding, at: Instant) -> Option<Duration> {
        let ready_at = self.ready_at?;
        Some(at.saturating_duration_since(ready_at).min(self.ran(ending, at)))
    }

    /// Whether this node killed the worker for a fault, such as a hang on a message, and that kill ended it. This is
    /// false if the worker had already ended for another reason.
    fn was_killed_for_verdict(&self, ending: &RunEnding) -> bool {
        self.verdict.is_some() && ending.killed && !matches!(ending.how, EndedHow::StartFailed(_))
    }

    /// The delivery numbers of the messages that may have caused the worker's exit. These are all messages that it was
    /// handling, or only those to blame if the node killed it, for example for a hang.
    pub fn accused(&self, ending: &RunEnding) -> Vec<u64> {
        let Some(Remains { started, blamed, .. }) = self.remains.clone() else {
            return Vec::new();
        };
        if self.was_killed_for_verdict(ending) {
            blamed
        } else {
            started
        }
    }

    /// Converts the guard's report of the run's end into the cause that is reported to the cluster. If this node killed
    /// the run, the reason for the kill replaces the signal.
    pub fn how(&self, ending: RunEnding) -> ExitHow {
        if let Some(verdict) = self.verdict.as_ref()
            && self.was_killed_for_verdict(&ending)
        {
            return match verdict {
                KillReason::Unready(within) => ExitHow::Unready(*within),
                KillReason::Hung { limit, .. } => ExitHow::Hung(*limit),
                KillReason::Idle(limit) => ExitHow::Idle(*limit),
                KillReason::InvalidLines(last) => {
                    ExitHow::Misbehaved(format!("too many lines that cannot be taken; the last: {last}"))
                }
                KillReason::Closed => ExitHow::Misbehaved("closed its socket".into()),
            };
        }
        match (ending.how, self.unready) {
            (EndedHow::StartFailed(why), _) => ExitHow::StartFailed(why),
            (_, Some(within)) => ExitHow::Unready(within),
            (EndedHow::Code(code), None) => ExitHow::Code(code),
            (EndedHow::Signal(signal), None) => ExitHow::Signal(signal),
            (EndedHow::ReaperLost, None) => ExitHow::ReaperLost,
        }
    }
}

fn spawn(task: impl Future<Output = ()> + Send + 'static) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(Pool::Work.handle().spawn(task))
}
