//! Decides when the exit of a run is reported, and what the report says.

use std::time::Duration;

use pando_node_guard::messages::{EndedHow, RunEnding};
use pando_protocol::cause::{Exit, ExitHow, OutOfMemory};
use tokio::time::Instant;

use super::{End, Phase, RunRules};
use crate::messages::{ChildEvent, KillReason, Remains};

/// A service manager such as systemd may send SIGTERM to the node and to all its children at once. If a child seems to
/// have ended that way, the report of its exit is delayed for this long. The node's own SIGTERM should arrive
/// meanwhile, so that the exit is not counted as a crash.
const SIGNAL_SPREAD: Duration = Duration::from_millis(250);
/// How long the report of an exit with code 0 is delayed. A service manager that stops the node may send SIGTERM to the
/// child first, and the child may then exit with 0. The delay lets the node get its own SIGTERM and report the exit as
/// a stop. It is short, because most programs that exit with 0 have simply finished.
const CLEAN_EXIT_SPREAD: Duration = Duration::from_millis(100);

/// The reason why the report of an exit waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitDelay {
    /// The node's own SIGTERM may arrive within this time.
    ServiceStop(Duration),
    /// A child that fails because it has filled the disk must not escalate and move before the leader knows that.
    DiskFiller,
}

impl RunRules {
    /// The delay for a run that ends in its present phase, or `None` to report the exit at once.
    pub(super) fn exit_delay(&self, ending: &RunEnding) -> Option<ExitDelay> {
        if !self.is_wanted() {
            return None;
        }
        if !self.terminated_by_operator && !ending.killed {
            if ending.may_be_service_stop() {
                return Some(ExitDelay::ServiceStop(SIGNAL_SPREAD));
            }
            if ending.how == EndedHow::Code(0) && ending.ran > CLEAN_EXIT_SPREAD {
                return Some(ExitDelay::ServiceStop(CLEAN_EXIT_SPREAD));
            }
        }
        matches!(ending.how, EndedHow::Code(1..)).then_some(ExitDelay::DiskFiller)
    }

    /// The report of the exit, if nothing of the run is pending. All its processes, including a probe, must be gone,
    /// and its output and its worker socket must be read to the end.
    pub(super) fn exit(&self, now: Instant) -> Option<ChildEvent> {
        let Phase::Ended(end) = &self.phase else {
            return None;
        };
        if end.is_delayed || self.health.running_probe.is_some() {
            return None;
        }
        let stderr = self.stderr.clone()?;
        let remains = match &self.worker {
            Some(worker) => worker.remains.clone()?,
            None => Remains::default(),
        };
        let ending = &end.ending;
        let ran = end.ran();
        let ready_for = self.health.ready_at.map(|at| end.at.saturating_duration_since(at));
        let has_verdict = remains.hang.is_some() || self.fatal_verdict(ending).is_some();
        let (how, hangs) = match remains.hang {
            Some(hang) => (ExitHow::Hung(hang.limit), hang.errors),
            None => (self.how(ending), Vec::new()),
        };
        let exit = Exit {
            how,
            ran,
            healthy: ready_for.map(|time| time.min(ran)),
            out_of_memory: if self.is_oom_victim || ending.out_of_memory {
                OutOfMemory::Yes
            } else {
                OutOfMemory::No
            },
            left_behind: ending.left_behind,
            limit: ending.limit,
            probe_failure: self.health.unready.and(self.health.failure.clone()),
            refused_line: remains.refused,
            unstarted: remains.unstarted,
            hangs,
            is_killed_by_operator: self.killed_by_operator || self.terminated_by_operator,
            stderr: Some(stderr),
        };
        // Any started message may have caused the exit. If the node ended the worker, it knows which are to blame.
        let started = if has_verdict { remains.blamed } else { remains.started };
        Some(ChildEvent::Exited {
            path: self.path.clone(),
            incarnation: self.incarnation,
            exit,
            started,
            age: now.saturating_duration_since(end.at),
            may_be_service_stop: ending.may_be_service_stop(),
        })
    }

    /// Why this node killed the worker. It is `None` if the worker had already ended for another reason.
    fn fatal_verdict(&self, ending: &RunEnding) -> Option<&KillReason> {
        if !ending.killed || matches!(ending.how, EndedHow::StartFailed(_)) {
            return None;
        }
        self.worker.as_ref()?.verdict.as_ref()
    }

    /// Converts the guard's report of the run's end into the cause that is reported to the cluster. If this node killed
    /// the run, the reason for the kill replaces the signal.
    fn how(&self, ending: &RunEnding) -> ExitHow {
        if let Some(verdict) = self.fatal_verdict(ending) {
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
        match (ending.how.clone(), self.health.unready) {
            (EndedHow::StartFailed(why), _) => ExitHow::StartFailed(why),
            (_, Some(within)) => ExitHow::Unready(within),
            (EndedHow::Code(code), None) => ExitHow::Code(code),
            (EndedHow::Signal(signal), None) => ExitHow::Signal(signal),
            (EndedHow::ReaperLost, None) => ExitHow::ReaperLost,
        }
    }
}

impl End {
    /// How long the main process ran.
    fn ran(&self) -> Duration {
        match (&self.ending.how, self.ending.ran, self.process) {
            // The reaper measures the run time. If the reaper died, compute the time from the start instead.
            (EndedHow::ReaperLost | EndedHow::Signal(_), Duration::ZERO, Some(process)) => {
                self.at.saturating_duration_since(process.started)
            }
            (_, ran, _) => ran,
        }
    }
}
