//! Ends unreachable runs with `on_disconnect = { stop_after = ... }` once their guard must have killed them.
//!
//! ```text
//!   guard     last renewal ├── stop_after ──┤ signal ├── shutdown ──┤ SIGKILL
//!   cluster                ├─ lease ─┤ unreachable ├────── the rest, and a margin ──────┤ lost
//! ```
//!
//! The cluster waits for that moment with a timer in cluster time, the clock that the leader stamps on log entries.
//! That clock may jump when the leader changes, so each new leader restarts all these timers.

use std::time::Duration;

use pando_protocol::ids::Path;

use crate::placement::start_rate_limit::{StartPace, further_start_delays};
use crate::state::cluster::{Cluster, Run};
use crate::state::deferred::LEASE_EXPIRED;
use crate::state::run_end::RunEnd;
use crate::state::transition::Transition;
use crate::versions::RATE_LIMIT_BY_RECEIVER;

/// The time for the kernel to schedule the guard, and for SIGKILL to take effect.
const KILL_MARGIN: Duration = Duration::from_millis(150);
/// A node stops a disconnected run by its own clock, and the cluster waits for that by the leader's clock. Each clock
/// may be wrong by 0.1 %, so the cluster waits 1/500 longer.
const DRIFT: u32 = 500;

impl Cluster {
    /// Whether any unreachable run waits for the end of its `stop_after`.
    pub fn has_countdowns(&self) -> bool {
        self.timers
            .iter()
            .any(|(_, path)| self.run(path).is_some_and(|run| run.stop_after().is_some()))
    }
}

impl Transition<'_> {
    /// Starts the timer after which an unreachable run with `stop_after` counts as ended and may be replaced. Returns
    /// the length of that timer, or `None` if the run has no `stop_after`.
    pub(super) fn begin_countdown(&mut self, path: &Path) -> Option<Duration> {
        let run = self.cluster.run(path)?;
        let wait = wait_for_end(run, self.cluster.session(&run.node, run.session)?.silent_for)?;
        self.set_lost_at(path, Some(self.now().saturating_add(wait)));
        Some(wait)
    }

    /// Restarts the `stop_after` timer of each unreachable run at its full length. A new leader does this because the
    /// cluster's clock may jump at a change of leader, and a timer that fired early could allow two copies.
    pub(crate) fn restart_countdowns(&mut self) {
        for (_, path) in self.cluster.timers.clone() {
            if let Some(wait) = self
                .cluster
                .run(&path)
                .and_then(|run| wait_for_end(run, Duration::ZERO))
            {
                self.set_lost_at(&path, Some(self.now().saturating_add(wait)));
            }
        }
    }

    /// Ends an unreachable run as lost, because its timer is due.
    pub(crate) fn end_countdown(&mut self, path: &Path, run: Run) {
        let how = match run.stop_after() {
            Some(_) => "silent beyond stop_after and shutdown",
            None => LEASE_EXPIRED,
        };
        let start_delay = if self.cluster.follows(RATE_LIMIT_BY_RECEIVER) {
            Duration::ZERO // The node that gets the child limits the rate.
        } else {
            further_start_delays(self.cluster.records().head, StartPace::USUAL, 1)
                .pop()
                .unwrap_or_default()
        };
        self.run_over(
            path,
            run,
            RunEnd::Lost {
                how: how.into(),
                start_delay,
            },
        );
    }
}

/// How much longer the process of a run with `stop_after` may live on a disconnected node, including safety margins.
/// `silent_for` is the time that has already passed without a renewal of the node's lease.
fn wait_for_end(run: &Run, silent_for: Duration) -> Option<Duration> {
    let (stop_after, grace) = run.stop_after()?;
    Some(stop_after.saturating_sub(silent_for) + grace + (stop_after + grace) / DRIFT + KILL_MARGIN)
}
