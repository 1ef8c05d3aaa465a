//! Records the processes that run on the fake machines, to detect two copies of one child.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::{Incarnation, NodeName, Path};
use pando_protocol::job::JobSpec;

/// Every process that runs anywhere, whatever the cluster knows of it.
#[derive(Debug, Clone, Default)]
pub struct Copies {
    live: BTreeMap<Path, (NodeName, Incarnation)>,
    started: BTreeSet<Incarnation>,
    newest: BTreeMap<Path, Incarnation>,
    /// How often each cron job has started for each time.
    runs_for: BTreeMap<(Path, u64), u32>,
}

impl Copies {
    /// A process starts.
    ///
    /// # Errors
    /// Another copy of it runs; this run started before; a later run of the same path started before.
    pub fn start(&mut self, path: &Path, node: &NodeName, incarnation: Incarnation) -> Result<(), String> {
        if let Some((elsewhere, other)) = self.live.get(path) {
            return Err(format!(
                "two copies: {path} {incarnation} starts on {node} while {other} runs on {elsewhere}"
            ));
        }
        if !self.started.insert(incarnation) {
            return Err(format!(
                "an incarnation starts at most once: {path} {incarnation} starts again on {node}"
            ));
        }
        if self.newest.get(path).is_some_and(|newest| *newest > incarnation) {
            return Err(format!(
                "incarnations grow: {path} {incarnation} starts after a later one"
            ));
        }
        self.newest.insert(path.clone(), incarnation);
        self.live.insert(path.clone(), (node.clone(), incarnation));
        Ok(())
    }

    /// The process that starts is a job.
    ///
    /// # Errors
    /// It has started for the same time before, and has no retry left.
    pub fn start_job(&mut self, path: &Path, job: &JobSpec) -> Result<(), String> {
        let Some(time) = job.scheduled_for else { return Ok(()) };
        let runs = self.runs_for.entry((path.clone(), time)).or_default();
        *runs += 1;
        if *runs > 1 + job.retries {
            return Err(format!(
                "never twice for one time: {path} starts {runs} times for {time}"
            ));
        }
        Ok(())
    }

    /// A process has ended, with all it started.
    pub fn end(&mut self, path: &Path, incarnation: Incarnation) {
        if self.live.get(path).is_some_and(|(_, live)| *live == incarnation) {
            self.live.remove(path);
        }
    }
}
