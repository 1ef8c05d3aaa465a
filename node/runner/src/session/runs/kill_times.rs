//! Tracks when the guard must kill the runs with `stop_after`, so that the node can do it if the guard is late.

use std::collections::BTreeSet;

use pando_node_guard::BootTime;
use pando_node_guard::messages::{Outlives, Renewal};
use pando_protocol::ids::Incarnation;
use pando_supervision::desired::Local;

use super::SessionRuns;

impl SessionRuns {
    /// Notes when a session that has ended was last renewed. A run that the cluster still lists under an older session
    /// keeps its earlier time.
    pub fn note_last_renewal(&mut self, renewal: Renewal) {
        for (number, held) in &self.runs {
            if let (Outlives::Until(limit), Local::Running | Local::Stopping) = (held.outlives, held.state) {
                self.kill_times
                    .entry(*number)
                    .or_insert(renewal.stop_at(limit.after).plus(limit.grace));
            }
        }
    }

    /// The earliest time at which the guard must kill a run.
    pub fn next_kill_time(&self) -> Option<BootTime> {
        self.kill_times.values().min().copied()
    }

    /// The runs that have not ended, although they had to be killed by the time `by`. Each is returned only once.
    pub fn take_overdue(&mut self, by: BootTime) -> BTreeSet<Incarnation> {
        self.kill_times
            .extract_if(.., |_, at| *at <= by)
            .map(|(number, _)| number)
            .collect()
    }
}
