//! Limits the work of one command. Timers continue the rest, so that other commands get their turn in between.
//!
//! Work is counted, not timed, so every voter stops at the same point. One unit is the work of moving one message.

use std::time::Duration;

use pando_protocol::ids::Path;

use crate::state::cluster::Cluster;
use crate::state::subtree::entries_within;
use crate::state::transition::Transition;
use crate::versions::{RULES_3, RULES_4};

/// The units of work after which a step ends. The largest batch of messages can still be delivered in one step.
const STEP: usize = 12_000;
/// The units of work for starting or placing one child, or for firing one timer.
pub(crate) const CHILD: usize = 6;
/// The cluster time between two steps.
pub(crate) const NEXT_STEP: Duration = Duration::from_millis(1);

/// A supervisor with more members than this is too large to be visited for every event.
pub(crate) const LARGE: usize = 200;

/// The number of children that one step handles.
pub(crate) fn children_per_step(cluster: &Cluster) -> usize {
    if cluster.follows(RULES_4) { STEP / CHILD } else { usize::MAX }
}

/// Whether the member at `path` is a [`LARGE`] supervisor.
pub(crate) fn is_large(cluster: &Cluster, path: &Path) -> bool {
    cluster.follows(RULES_4) && entries_within(&cluster.members, path).nth(LARGE).is_some()
}

impl Transition<'_> {
    /// Resets the count of work. Timers, placement and delivery each get a step, so that none of them starves another.
    pub fn begin_step(&mut self) {
        self.work = 0;
    }

    /// Counts work towards the limit of this step.
    pub fn count_work(&mut self, units: usize) {
        self.work += units;
    }

    /// The work of this step so far.
    pub fn work_done(&self) -> usize {
        self.work
    }

    /// Whether further work must wait for the next step.
    pub fn is_step_over(&self) -> bool {
        is_over(self.work, &self.cluster)
    }
}

/// Whether this much work fills a step.
pub(crate) fn is_over(work: usize, cluster: &Cluster) -> bool {
    work >= STEP && cluster.follows(RULES_3)
}
