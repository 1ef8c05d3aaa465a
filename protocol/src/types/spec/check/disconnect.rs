//! Checks which children may outlive the lease of their node.

use super::{Check, Written};
use crate::types::ids::Path;
use crate::types::spec::{MIN_STOP_AFTER, OnDisconnect, ProcessSpec, Shutdown};

impl Check {
    /// Refuses an `on_disconnect` that would let a worker outlive its node's lease.
    ///
    /// This check must run before the other checks of a worker. A refusal lists its mistakes in the order of the
    /// checks, and is stored in the replicated state. So nodes of all releases must use the same order.
    pub(super) fn worker_on_disconnect(&mut self, at: &Path, choice: OnDisconnect) {
        if choice.outlives_lease() {
            let what = format!(
                "{choice} is not possible for a worker: what it holds is handed out again once its node is silent; use \"stop\""
            );
            self.refuse(at, "on_disconnect", what);
        }
    }

    pub(super) fn on_disconnect(&mut self, at: &Path, spec: &ProcessSpec) {
        let choice = spec.on_disconnect;
        // Return early if the child stops with its lease. Also return for a job with `continue` or `stop_after`,
        // because `check/jobs.rs` already refuses those with a more specific reason.
        if !choice.outlives_lease() || (spec.job.is_some() && choice != OnDisconnect::Keep) {
            return;
        }
        if spec.abandon_after().is_some() && choice != OnDisconnect::Keep {
            let what = format!(
                "{choice} is not possible for a task: it is a job that runs once, so nothing replaces it; use \"stop\" or \"keep\""
            );
            self.refuse(at, "on_disconnect", what);
        }
        self.stands_alone(at, choice);
        if let OnDisconnect::StopAfter(time) = choice {
            self.time(at, "on_disconnect.stop_after", time);
            if time < MIN_STOP_AFTER {
                let time = Written(time);
                let least = Written(MIN_STOP_AFTER);
                let what = format!("{time} is too short: at least {least}, so that one late renewal stops nothing");
                self.refuse(at, "on_disconnect.stop_after", what);
            }
            if spec.shutdown == Shutdown::Infinity {
                let what = "\"infinity\" is not possible with stop_after: the cluster must know when the child has ended \
                            before it replaces it; set a time such as \"30s\"";
                self.refuse(at, "shutdown", what);
            }
        }
    }

    /// Refuses a child that outlives its node's lease if a supervisor above it restarts or places its children
    /// together. While the child runs on an unreachable node, it cannot stop or move with the others.
    fn stands_alone(&mut self, at: &Path, choice: OnDisconnect) {
        let why = match (&self.grouped_by, &self.colocated_by) {
            (Some(group), _) => format!("{group} restarts its children together"),
            (None, Some(together)) => format!("{together} keeps everything below it on one node"),
            (None, None) => return,
        };
        let harm = if choice.delays_replacement() {
            "so that one unreachable child would hold up the others"
        } else {
            "but this child would keep running without the others"
        };
        let what = format!(
            "{choice} is not possible here: {why}, {harm}; use \"stop\", or move the child below another supervisor"
        );
        self.refuse(at, "on_disconnect", what);
    }
}
