//! Saves the runs of the table for the node's next program, and takes them over there.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use pando_node_host::handover::{InheritedDescriptors, KeptDescriptors};
use pando_node_host::threads::Pool;
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::spec::ProcessSpec;
use tokio::time::timeout;

use super::{PathMemory, RunTable};
use crate::children::guard_queue::GuardQueue;
use crate::children::run::{LocalRun, RunContext, RunRules, SavedProcess};

/// The lines that were read have this long to reach their logs.
const FLUSH_LIMIT: Duration = Duration::from_secs(10);

impl RunTable {
    /// Whether every run has a living process that can be handed over, and nothing is left to report.
    pub fn can_hand_over(&self) -> bool {
        self.events.is_empty() && self.gone.is_empty() && self.states().all(RunRules::can_hand_over)
    }

    /// Ends the checks, and leaves further notifications in their sockets.
    pub fn end_watching(&mut self) {
        for run in self.runs.values_mut() {
            run.end_watching();
        }
    }

    /// Saves all runs, and writes out their logs. Call this after [`Self::end_watching`].
    pub async fn save(self, kept: &mut KeptDescriptors) -> Vec<SavedProcess> {
        let mut saved = Vec::new();
        for run in self.runs.into_values() {
            saved.extend(run.save(kept).await);
        }
        if timeout(FLUSH_LIMIT, self.services.logs.flush()).await.is_err() {
            tracing::warn!("the disk hangs, so the last lines of children may be missing from their logs");
        }
        for run in &mut saved {
            run.note_lost_lines(&self.services.logs);
        }
        saved
    }

    /// Each run, with its child and its spec.
    pub fn specs(&self) -> impl Iterator<Item = (Incarnation, &Path, &Arc<ProcessSpec>)> {
        self.states().map(|run| (run.incarnation(), run.path(), run.spec()))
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
        let mut context = RunContext::new(&self.services, outbox, &mut self.events);
        let run = LocalRun::resume(saved, inherited, &mut context)?;
        let state = run.state();
        let memory = PathMemory {
            newest: state.incarnation(),
            ended: None,
            is_on_demand: state.spec().is_transitory(),
        };
        self.memory_of_paths.insert(state.path().clone(), memory);
        self.runs.insert(state.incarnation(), run);
        Ok(())
    }
}
