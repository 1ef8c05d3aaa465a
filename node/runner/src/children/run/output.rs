//! Runs the task that copies the output of one run into its log.

use std::sync::Arc;

use pando_node_host::handover::KeptDescriptors;
use pando_protocol::spec::ProcessSpec;
use tokio::sync::oneshot;

use super::RunServices;
use super::rules::RunRules;
use crate::logs::capture::{OutputPause, Pipes, SavedOutput, capture};
use crate::logs::writer::LogSettings;
use crate::messages::RunReport;

/// Controls the capture of a run's output.
pub struct RunOutput {
    log: Arc<LogSettings>,
    /// Dropping this tells the task that all processes are gone.
    lives: Option<oneshot::Sender<()>>,
    pause: OutputPause,
}

impl RunOutput {
    /// Starts to read the pipes. [`RunReport::Drained`] follows at their end.
    pub fn capture(pipes: Pipes, run: &RunRules, services: &RunServices) -> Self {
        let log = Arc::new(LogSettings::of(run.spec()));
        let mut pipes = pipes.awaited(run.spec().abandon_after().is_some());
        let pause = pipes.pause_handle();
        let (lives, ended) = oneshot::channel();
        let path = run.path().clone();
        let incarnation = run.incarnation();
        let logs = services.logs.with(log.clone());
        let report = services.report.clone();
        tokio::spawn(async move {
            let stderr = capture(pipes, path, incarnation, ended, logs).await;
            // The send fails if the node is shutting down.
            _ = report.send((incarnation, RunReport::Drained(stderr)));
        });
        Self {
            log,
            lives: Some(lives),
            pause,
        }
    }

    /// Applies the log settings of a changed spec.
    pub fn adapt(&self, spec: &ProcessSpec) {
        self.log.adapt(spec);
    }

    /// Tells the task that all processes are gone.
    pub fn end(&mut self) {
        self.lives = None;
    }

    /// Ends the reading for a handover.
    pub async fn save(self, kept: &mut KeptDescriptors) -> Option<SavedOutput> {
        self.pause.save(kept).await
    }
}
