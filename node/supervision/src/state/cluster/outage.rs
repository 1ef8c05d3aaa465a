//! Defines the state of runs with `on_disconnect = "continue"` or `stop_after`.

use std::time::Duration;

use pando_protocol::ids::{Incarnation, NodeName};
use pando_protocol::spec::{MAX_TIME, OnDisconnect, ProcessSpec};
use serde::{Deserialize, Serialize};

use super::{Run, Stage};

/// The state that decides what happens to a run if its node is cut off from the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunOutage {
    /// The run's `stop_after`, and its `shutdown` timeout. A disconnected node signals the run after the first time,
    /// and kills it once the second has passed too. If new specs have changed `shutdown`, the longest value is kept. It
    /// is `None` for `on_disconnect = "continue"`.
    pub stop_after: Option<(Duration, Duration)>,
    /// The cluster time from which the run counts as ended. It is set, with a timer, while the run is unreachable.
    pub lost_at: Option<Duration>,
    /// The lost run on a disconnected node that this run replaces. It is cleared once this run is ready.
    pub replaces: Option<CutOffCopy>,
}

/// A run with `on_disconnect = "continue"` that counts as lost, but may still be running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutOffCopy {
    /// The number of the run.
    pub incarnation: Incarnation,
    /// The node that was cut off.
    pub node: NodeName,
    /// The cluster time at which the run was assigned.
    pub since: Duration,
    /// The last progress that the runner reported.
    pub stage: Stage,
}

impl RunOutage {
    /// The outage settings for a new run of this spec. It is `None` if `on_disconnect` is `"stop"` or `"keep"`.
    pub(crate) fn of(spec: &ProcessSpec) -> Option<Box<Self>> {
        let stop_after = match spec.on_disconnect {
            OnDisconnect::Stop | OnDisconnect::Keep => return None,
            OnDisconnect::Continue => None,
            OnDisconnect::StopAfter(time) => Some((time, grace_of(spec))),
        };
        Some(Box::new(Self {
            stop_after,
            lost_at: None,
            replaces: None,
        }))
    }

    /// Records that the run continues under a new spec, by keeping the longer of the old and new `shutdown` timeouts.
    /// The node may be cut off before it gets the new spec, so the cluster must allow for either.
    pub(crate) fn allow_for(&mut self, spec: &ProcessSpec) {
        if let Some((_, grace)) = &mut self.stop_after {
            *grace = grace_of(spec).max(*grace);
        }
    }
}

impl Run {
    /// Whether the run was assigned with `on_disconnect = "continue"`.
    pub fn continues(&self) -> bool {
        self.outage.as_ref().is_some_and(|outage| outage.stop_after.is_none())
    }

    /// See [`RunOutage::stop_after`].
    pub fn stop_after(&self) -> Option<(Duration, Duration)> {
        self.outage.as_ref()?.stop_after
    }

    /// See [`RunOutage::lost_at`].
    pub fn lost_at(&self) -> Option<Duration> {
        self.outage.as_ref()?.lost_at
    }

    /// The lost run that this run is to replace. If the lost run's node returns before this run is ready, the lost run
    /// continues instead.
    pub fn replaces(&self) -> Option<&CutOffCopy> {
        if self.stopping.is_some() {
            return None;
        }
        self.outage.as_ref()?.replaces.as_ref()
    }
}

/// The `shutdown` timeout of a spec with `stop_after`. Such a spec must have a finite timeout, so the fallback to
/// `MAX_TIME` is never used.
fn grace_of(spec: &ProcessSpec) -> Duration {
    spec.shutdown.limit().unwrap_or(MAX_TIME)
}
