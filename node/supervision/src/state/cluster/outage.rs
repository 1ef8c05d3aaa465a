//! What the state knows about runs with `on_disconnect = "continue"` or `stop_after`.

use std::time::Duration;

use pando_protocol::ids::{Incarnation, NodeName};
use pando_protocol::spec::{MAX_TIME, OnDisconnect, ProcessSpec};
use serde::{Deserialize, Serialize};

use super::{Run, Stage};

/// What an outage of its node means for a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunOutage {
    /// The value of `stop_after`, and the longest `shutdown` that the run's node may have received. It is `None` for
    /// `on_disconnect = "continue"`.
    pub stop_after: Option<(Duration, Duration)>,
    /// The cluster time from which the run counts as ended. It is set, with a timer, while the run is unreachable.
    pub lost_at: Option<Duration>,
    /// The lost run that this one replaces, until this one has started.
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
        Some(Box::new(Self { stop_after, lost_at: None, replaces: None }))
    }

    /// Records that the run continues under a new spec. A shorter `shutdown` may never reach the node, so the longest
    /// one counts.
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

    /// The lost run that continues instead of this one if its node returns now.
    pub fn replaces(&self) -> Option<&CutOffCopy> {
        self.outage.as_ref()?.replaces.as_ref().filter(|_| self.stopping.is_none())
    }
}

/// The time that a run gets to shut down. The fallback is unused, because a valid spec with `stop_after` has a finite
/// `shutdown`.
fn grace_of(spec: &ProcessSpec) -> Duration {
    spec.shutdown.limit().unwrap_or(MAX_TIME)
}
