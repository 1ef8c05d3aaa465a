//! Saves one run for the node's next program, and takes it over there.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use pando_node_host::handover::{InheritedDescriptors, KeptDescriptors};
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::spec::ProcessSpec;
use pando_protocol::token::TokenHash;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::rules::{LivingRun, MainProcess, RunRules};
use super::{LocalRun, RunContext, RunOutput};
use crate::children::notify::{NotifySocket, SavedNotify};
use crate::children::ports::{RunPorts, SavedPorts};
use crate::children::secrets::SecretEntry;
use crate::children::setup::RunSetup;
use crate::logs::capture::{Pipes, SavedOutput};
use crate::logs::writer::LogWriter;

/// A run whose process lives on.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedProcess {
    incarnation: Incarnation,
    path: Path,
    spec: Arc<ProcessSpec>,
    setup: RunSetup,
    pid: u32,
    reaper: u32,
    age: Duration,
    ready_for: Option<Duration>,
    fails_recheck: bool,
    is_stopping: bool,
    /// Whether the stop signal still waits for the end of connections.
    is_draining: bool,
    latest_kill_in: Option<Duration>,
    terminated_by_operator: bool,
    probes: u32,
    running_probe: Option<u32>,
    secret: Option<TokenHash>,
    ports: SavedPorts,
    notify: Option<SavedNotify>,
    output: Option<SavedOutput>,
    lost_lines: u64,
}

impl SavedProcess {
    /// Notes how many lines are missing from the run's log. Call this after the logs were written out.
    pub fn note_lost_lines(&mut self, logs: &LogWriter) {
        self.lost_lines = logs.lost(&self.path);
    }

    fn living_run(&self, now: Instant) -> LivingRun {
        let before = |time| now.checked_sub(time).unwrap_or(now);
        LivingRun {
            process: MainProcess {
                pid: self.pid,
                reaper: self.reaper,
                started: before(self.age),
            },
            is_stopping: self.is_stopping,
            is_draining: self.is_draining,
            ready_at: self.ready_for.map(before),
            fails_recheck: self.fails_recheck,
            probes: self.probes,
            running_probe: self.running_probe,
            latest_kill: self.latest_kill_in.map(|time| now + time),
            terminated_by_operator: self.terminated_by_operator,
        }
    }
}

impl LocalRun {
    /// Ends the checks, and leaves further notifications in their socket.
    pub fn end_watching(&mut self) {
        self.checks.cancel();
        if let Some(listener) = &self.listener {
            listener.abort();
        }
    }

    /// Saves the run, if it has a living process. Call this after [`Self::end_watching`].
    pub async fn save(self, kept: &mut KeptDescriptors) -> Option<SavedProcess> {
        let run = self.rules.save()?;
        if let Some(listener) = self.listener {
            _ = listener.await;
        }
        let output = self.output.save(kept).await;
        Some(SavedProcess {
            incarnation: self.rules.incarnation(),
            path: self.rules.path().clone(),
            spec: self.rules.spec().clone(),
            setup: self.setup,
            pid: run.process.pid,
            reaper: run.process.reaper,
            age: run.process.started.elapsed(),
            ready_for: run.ready_at.map(|at| at.elapsed()),
            fails_recheck: run.fails_recheck,
            is_stopping: run.is_stopping,
            is_draining: run.is_draining,
            latest_kill_in: run.latest_kill.map(|at| at - Instant::now()),
            terminated_by_operator: run.terminated_by_operator,
            probes: run.probes,
            running_probe: run.running_probe,
            secret: self.secret.as_ref().map(SecretEntry::hash),
            ports: self.ports.save(kept),
            notify: self.notify.map(|socket| socket.save(kept)),
            output,
            lost_lines: 0,
        })
    }

    /// Takes over a run, and starts its checks again.
    pub fn resume(
        saved: SavedProcess,
        inherited: &mut InheritedDescriptors,
        context: &mut RunContext<'_>,
    ) -> io::Result<Self> {
        let services = context.services;
        let now = Instant::now();
        let living = saved.living_run(now);
        services.logs.count_lost(&saved.path, saved.lost_lines);
        // Workers are stopped before a handover.
        let rules = RunRules::new(saved.path, saved.incarnation, saved.spec, false);
        let output = RunOutput::capture(Pipes::resume(saved.output, inherited)?, &rules, services);
        let ports = RunPorts::resume(saved.ports, inherited)?;
        let notify = saved
            .notify
            .map(|notify| NotifySocket::resume(notify, inherited))
            .transpose()?;
        let secret = saved
            .secret
            .map(|hash| services.board.secrets.admit(hash, rules.path(), rules.spec()));
        let mut run = Self::new(rules, saved.setup, ports, notify, secret, None, output);
        if let Some(number) = living.running_probe {
            run.checks.resume_probe(number)?;
        }
        for action in run.rules.resume(now, living) {
            run.perform(action, context);
        }
        Ok(run)
    }
}
