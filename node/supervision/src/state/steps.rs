//! Limits the work of one command. Timers continue the rest, so that other commands get their turn in between.
//!
//! Work is counted, not timed, so every voter stops at the same point. One unit is the work of moving one message.

use std::time::Duration;

use crate::state::change::Change;
use crate::state::cluster::Cluster;
use crate::versions::RULES_3;

/// The work after which a step ends. The largest batch of messages is still handed out in one step.
const STEP: usize = 12_000;
/// The work of starting or placing one child, or of one timer.
pub(crate) const CHILD: usize = 6;
/// The cluster time between two steps.
pub(crate) const NEXT_STEP: Duration = Duration::from_millis(1);

impl Change<'_> {
    /// Begins to count again. Timers, placement and handing out each get a step, so that none of them starves another.
    pub fn begin_step(&mut self) {
        self.work = 0;
    }

    /// Whether further work must wait for the next step.
    pub fn is_step_over(&self) -> bool {
        is_over(self.work, self.cluster)
    }
}

/// Whether this much work fills a step.
pub(crate) fn is_over(work: usize, cluster: &Cluster) -> bool {
    work >= STEP && cluster.follows(RULES_3)
}
