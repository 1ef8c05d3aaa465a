//! Saves the runs of the table for the node's next program, and takes them over there.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use pando_node_guard::messages::RunId;
use pando_node_host::handover::{InheritedDescriptors, KeptDescriptors};
use pando_node_host::threads::Pool;
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::spec::ProcessSpec;
use pando_protocol::token::TokenHash;
use pando_supervision::desired::stops_for_handover;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::{PathMemory, RunTable};
use crate::children::guard_queue::GuardQueue;
use crate::children::notify::{NotifySocket, SavedNotify};
use crate::children::ports::{RunPorts, SavedPorts};
use crate::children::probe::Probe;
use crate::children::run::{LocalRun, MainProcess};
use crate::children::secrets::SecretEntry;
use crate::children::setup::RunSetup;
use crate::logs::capture::{Pipes, SavedOutput};
use crate::logs::writer::LogSettings;

/// The lines that were read have this long to reach their logs.
const FLUSH_LIMIT: Duration = Duration::from_secs(10);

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

impl RunTable {
    /// Whether every run has a living process that can be handed over, and nothing is left to report.
    pub fn can_hand_over(&self) -> bool {
        let lives = |run: &LocalRun| run.process.is_some() && run.end.is_none() && run.unready.is_none();
        self.events.is_empty()
            && self.gone.is_empty()
            && self
                .runs
                .values()
                .all(|run| lives(run) && !stops_for_handover(&run.spec))
    }

    /// Ends the checks, and leaves further notifications in their sockets.
    pub fn end_watching(&mut self) {
        for run in self.runs.values_mut() {
            run.checks = None;
            if let Some(listener) = &run.listener {
                listener.abort();
            }
        }
    }

    /// Saves all runs, and writes out their logs. Call this after [`Self::end_watching`].
    pub async fn save(self, kept: &mut KeptDescriptors) -> Vec<SavedProcess> {
        let mut saved = Vec::new();
        for (incarnation, run) in self.runs {
            let Some(MainProcess { pid, reaper, started }) = run.process else {
                continue;
            };
            if let Some(listener) = run.listener {
                _ = listener.await;
            }
            let output = run.output_pause.save(kept).await;
            saved.push(SavedProcess {
                incarnation,
                path: run.path,
                spec: run.spec,
                setup: run.setup,
                pid,
                reaper,
                age: started.elapsed(),
                ready_for: run.ready_at.map(|at| at.elapsed()),
                fails_recheck: run.fails_recheck,
                is_stopping: run.stopping,
                is_draining: run.draining.is_some(),
                latest_kill_in: run.latest_kill.map(|at| at - Instant::now()),
                terminated_by_operator: run.terminated_by_operator,
                probes: run.probes,
                running_probe: run.probe.map(|probe| probe.number),
                secret: run.secret.as_ref().map(SecretEntry::hash),
                ports: run.ports.save(kept),
                notify: run.notify.map(|socket| socket.save(kept)),
                output,
                lost_lines: 0,
            });
        }
        if timeout(FLUSH_LIMIT, self.logs.flush()).await.is_err() {
            tracing::warn!("the disk hangs, so the last lines of children may be missing from their logs");
        }
        for run in &mut saved {
            run.lost_lines = self.logs.lost(&run.path);
        }
        saved
    }

    /// Each run, with its child and its spec.
    pub fn specs(&self) -> impl Iterator<Item = (Incarnation, &Path, &Arc<ProcessSpec>)> {
        self.runs
            .iter()
            .map(|(incarnation, run)| (*incarnation, &run.path, &run.spec))
    }

    /// Takes over one run, and starts its checks again.
    pub fn resume(
        &mut self,
        saved: SavedProcess,
        inherited: &mut InheritedDescriptors,
        outbox: &mut GuardQueue,
    ) -> io::Result<()> {
        let threads = Pool::Work.handle();
        let _on_them = threads.enter();
        let SavedProcess {
            incarnation,
            path,
            spec,
            pid,
            reaper,
            ..
        } = saved;
        let now = Instant::now();
        let before = |time| now.checked_sub(time).unwrap_or(now);
        let memory = PathMemory {
            newest: incarnation,
            ended: None,
            is_on_demand: spec.is_transitory(),
        };
        self.memory_of_paths.insert(path.clone(), memory);
        self.logs.count_lost(&path, saved.lost_lines);

        let log = Arc::new(LogSettings::of(&spec));
        let pipes = Pipes::resume(saved.output, inherited)?.awaited(spec.abandon_after().is_some());
        let output = self.capture(pipes, &path, incarnation, log.clone());
        let ports = RunPorts::resume(saved.ports, inherited)?;
        let notify = saved
            .notify
            .map(|notify| NotifySocket::resume(notify, inherited))
            .transpose()?;
        let mut run = LocalRun::new(path, spec, saved.setup, ports, notify, None, output);
        run.log = log;
        run.secret = saved
            .secret
            .map(|hash| self.board.secrets.admit(hash, &run.path, &run.spec));
        run.process = Some(MainProcess {
            pid,
            reaper,
            started: before(saved.age),
        });
        run.ready_at = saved.ready_for.map(before);
        run.fails_recheck = saved.fails_recheck;
        run.stopping = saved.is_stopping;
        run.latest_kill = saved.latest_kill_in.map(|time| now + time);
        run.terminated_by_operator = saved.terminated_by_operator;
        run.probes = saved.probes;
        if let Some(probe) = saved.running_probe {
            // Nobody waits for the result of this check. The next one starts when it is gone.
            run.probe = Some(Probe::new(probe, oneshot::channel().0)?.0);
            self.kill_run(RunId { incarnation, probe }, outbox);
        }
        run.begin_watching(incarnation, &self.report, &self.board);
        run.start_checks(incarnation, &self.report);
        self.runs.insert(incarnation, run);
        if saved.is_draining {
            self.begin_stop(incarnation, None, outbox);
        }
        Ok(())
    }
}
