//! Decides what the node's next program must know about a run, and how the run continues there.

use std::mem;

use pando_supervision::desired::stops_for_handover;
use tokio::time::Instant;

use super::{Health, MainProcess, Phase, RunAction, RunRules};

/// The part of [`RunRules`] that outlasts a handover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LivingRun {
    pub process: MainProcess,
    /// Whether the run was asked to stop. That includes a run that drains.
    pub is_stopping: bool,
    pub is_draining: bool,
    pub ready_at: Option<Instant>,
    pub fails_recheck: bool,
    pub probes: u32,
    pub running_probe: Option<u32>,
    pub latest_kill: Option<Instant>,
    pub terminated_by_operator: bool,
}

impl RunRules {
    /// Whether the run has a living process that can be handed over.
    pub fn can_hand_over(&self) -> bool {
        self.living_process().is_some() && self.health.unready.is_none() && !stops_for_handover(&self.spec)
    }

    /// The state to hand over, or `None` if the run has no living process.
    pub fn save(&self) -> Option<LivingRun> {
        Some(LivingRun {
            process: self.living_process()?,
            is_stopping: !self.is_wanted(),
            is_draining: matches!(self.phase, Phase::Draining(_)),
            ready_at: self.health.ready_at,
            fails_recheck: self.health.fails_recheck,
            probes: self.health.probes,
            running_probe: self.health.running_probe,
            latest_kill: self.latest_kill,
            terminated_by_operator: self.terminated_by_operator,
        })
    }

    /// Continues a run of the previous program. This takes the place of the first step. A drain does not continue.
    pub fn resume(&mut self, now: Instant, run: LivingRun) -> Vec<RunAction> {
        self.phase = if run.is_stopping {
            Phase::Stopping(Some(run.process))
        } else {
            Phase::Running(run.process)
        };
        self.health = Health {
            ready_at: run.ready_at,
            fails_recheck: run.fails_recheck,
            probes: run.probes,
            running_probe: run.running_probe,
            ..Health::default()
        };
        self.latest_kill = run.latest_kill;
        self.terminated_by_operator = run.terminated_by_operator;
        // Nobody waits for the result of a running probe. The next one starts when it is gone.
        self.kill_probe();
        self.actions.push(RunAction::Watch(run.process));
        self.start_checks();
        if run.is_draining {
            self.begin_stop(now, None);
        }
        mem::take(&mut self.actions)
    }
}
