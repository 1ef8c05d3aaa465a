//! One run, and how it is found to be ready.

use std::sync::Arc;
use std::time::{Duration, Instant};

use pando_protocol::cause::ExitHow;
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::mail::Readiness;
use pando_protocol::spec::{Command, ProcessSpec, Ready};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::probe::Probe;
use super::ready::{NotifySocket, Prober, probe_until_ready};
use super::setup::RunSetup;
use crate::guard::words::{EndedHow, RunEnding};
use crate::runner::messages::{Reporter, RunReport};
use crate::runner::worker::WorkerHandle;
use crate::runner::worker::state::{KillReason, Remains};
use crate::threads::Pool;

/// If a service manager signals all processes of a node, the signals arrive within this time of each other.
const SIGNAL_SPREAD: Duration = Duration::from_millis(250);
/// The same for exit code 0. It is shorter, because most programs that exit with 0 have received no signal.
const CLEAN_EXIT_SPREAD: Duration = Duration::from_millis(100);

/// A run, from the order to start it to the end of its tree, its probe and its output.
pub struct LocalRun {
    /// The child.
    pub path: Path,
    /// How it is run.
    pub spec: Arc<ProcessSpec>,
    /// What it and its probes begin with.
    pub setup: RunSetup,
    /// Its notify socket, until somebody listens there.
    pub notify: Option<NotifySocket>,
    /// `None` until it has started.
    pub process: Option<MainProcess>,
    /// When it was ready.
    pub ready_at: Option<Instant>,
    /// Killed because it was not ready in this time.
    pub unready: Option<Duration>,
    /// The task that runs its probes or reads its notify socket.
    pub readiness: Option<AbortOnDropHandle<()>>,
    /// How many probes were started.
    pub probes: u32,
    /// The one that runs.
    pub probe: Option<Probe>,
    /// Why the last probe failed.
    pub probe_failure: Option<String>,
    /// Whether the kernel has logged that it killed the main process for lack of memory.
    pub is_oom_victim: bool,
    /// Whether an operator has sent it SIGTERM.
    pub terminated_by_operator: bool,
    /// Whether its exit waits for [`Self::report_delay`].
    pub is_delayed: bool,
    /// It was told to stop: nobody waits for it to be ready.
    pub stopping: bool,
    /// Where its messages go, where it has a mailbox.
    pub worker: Option<WorkerHandle>,
    /// What its worker said that it is ready for, until that is told.
    pub worker_ready: Option<Readiness>,
    /// What its worker connection had it killed for.
    pub verdict: Option<KillReason>,
    /// What its worker left, once all that it said is told.
    pub remains: Option<Remains>,
    /// Dropped to say that the tree is gone.
    pub output: Option<oneshot::Sender<()>>,
    /// Its last lines of standard error, once its output is read.
    pub stderr: Option<String>,
    /// How it ended, and when that was heard.
    pub end: Option<(RunEnding, Instant)>,
}

/// Its main process.
#[derive(Clone, Copy)]
pub struct MainProcess {
    /// Its number.
    pub pid: u32,
    /// The reaper above it.
    pub reaper: u32,
    /// When its start was heard.
    pub started: Instant,
}

impl LocalRun {
    /// A run that was ordered.
    pub fn new(
        path: Path,
        spec: Arc<ProcessSpec>,
        setup: RunSetup,
        notify: Option<NotifySocket>,
        worker: Option<WorkerHandle>,
        output: oneshot::Sender<()>,
    ) -> Self {
        Self {
            path,
            spec,
            setup,
            notify,
            process: None,
            ready_at: None,
            unready: None,
            readiness: None,
            probes: 0,
            probe: None,
            probe_failure: None,
            is_oom_victim: false,
            terminated_by_operator: false,
            is_delayed: false,
            stopping: false,
            remains: worker.is_none().then(Remains::default),
            worker,
            worker_ready: None,
            verdict: None,
            output: Some(output),
            stderr: None,
            end: None,
        }
    }

    /// Starts to wait for it to be ready, where its spec says how that is known.
    pub fn watch_readiness(&mut self, incarnation: Incarnation, report: Reporter) -> Option<AbortOnDropHandle<()>> {
        let MainProcess { pid, reaper, .. } = self.process?;
        let task = match (&self.spec.ready, self.notify.take()) {
            (Ready::Exec { command, within, interval }, _) => {
                let (command, within, interval) = (command.clone(), *within, *interval);
                Pool::Work.handle().spawn(async move {
                    let prober = Probes { incarnation, report: report.clone() };
                    let ready = timeout(within, probe_until_ready(&prober, &command, interval)).await;
                    report_readiness(&report, incarnation, within, ready.is_ok());
                })
            }
            (Ready::Notify { within }, Some(socket)) => {
                let within = *within;
                Pool::Work.handle().spawn(async move {
                    let ready = timeout(within, socket.wait_until_ready(pid, reaper)).await;
                    report_readiness(&report, incarnation, within, ready.is_ok());
                    socket.discard_the_rest().await;
                })
            }
            (Ready::Notify { .. } | Ready::Started, _) => return None,
        };
        Some(AbortOnDropHandle::new(task))
    }

    /// How long to wait before the exit is reported. If SIGTERM from outside may have ended the run, the node's own
    /// SIGTERM may be about to arrive, and the cluster must hear of that first. Crashes are never delayed.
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

    /// How long its main process ran.
    pub fn ran(&self, ending: &RunEnding, at: Instant) -> Duration {
        match (&ending.how, ending.ran, self.process) {
            // The guard does not know it of a lost reaper.
            (EndedHow::ReaperLost | EndedHow::Signal(_), Duration::ZERO, Some(process)) => {
                at.saturating_duration_since(process.started)
            }
            (_, ran, _) => ran,
        }
    }

    /// How long it was ready.
    pub fn healthy(&self, ending: &RunEnding, at: Instant) -> Option<Duration> {
        let ready_at = self.ready_at?;
        Some(at.saturating_duration_since(ready_at).min(self.ran(ending, at)))
    }

    /// Whether its ending is the execution of its worker connection's verdict, and not one that came before.
    fn is_executed(&self, ending: &RunEnding) -> bool {
        self.verdict.is_some() && ending.killed && !matches!(ending.how, EndedHow::StartFailed(_))
    }

    /// The hands that are accused of its ending.
    pub fn accused(&self, ending: &RunEnding) -> Vec<u64> {
        let Some(Remains { started, blamed, .. }) = self.remains.clone() else { return Vec::new() };
        if self.is_executed(ending) { blamed } else { started }
    }

    /// How it ended, for the cluster.
    pub fn how(&self, ending: RunEnding) -> ExitHow {
        if let Some(verdict) = self.verdict.as_ref().filter(|_| self.is_executed(&ending)) {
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

fn report_readiness(report: &Reporter, incarnation: Incarnation, within: Duration, is_ready: bool) {
    let word = if is_ready { RunReport::Ready } else { RunReport::Unready(within) };
    // Nobody hears it where the node leaves.
    let _ = report.send((incarnation, word));
}

struct Probes {
    incarnation: Incarnation,
    report: Reporter,
}

impl Prober for Probes {
    fn start(&self, command: &Command) -> oneshot::Receiver<bool> {
        let (reply, answer) = oneshot::channel();
        // Refused where the node leaves; the answer says so by being dropped.
        let _ = self.report.send((self.incarnation, RunReport::Probe(command.clone(), reply)));
        answer
    }

    fn kill(&self) {
        let _ = self.report.send((self.incarnation, RunReport::KillProbe));
    }
}
