//! What the state knows about runs with `on_disconnect = "continue"` or `stop_after`.

use std::time::Duration;

use pando_protocol::ids::{Incarnation, NodeName};
use pando_protocol::spec::{MAX_TIME, OnDisconnect, ProcessSpec};
use serde::{Deserialize, Serialize};

use super::{Run, Stage};

/// What an outage of its node means for a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunOutage {
    /// With `stop_after`: that time, and the longest `shutdown` that the run's node may have been given. `None` means `"continue"`.
    pub stop_after: Option<(Duration, Duration)>,
    /// While the run is unreachable: the time from which it counts as ended. It has a timer then.
    pub lost_at: Option<Duration>,
    /// The lost run that this one replaces, until this one has started.
    pub replaces: Option<CutOffCopy>,
}

/// A run with `on_disconnect = "continue"` that counts as lost, but may still be running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutOffCopy {
    /// Its number.
    pub incarnation: Incarnation,
    /// Its node.
    pub node: NodeName,
    /// When it was assigned.
    pub since: Duration,
    /// How far it was.
    pub stage: Stage,
}

impl RunOutage {
    /// The value for a new run of this spec.
    pub(crate) fn of(spec: &ProcessSpec) -> Option<Box<Self>> {
        let stop_after = match spec.on_disconnect {
            OnDisconnect::Stop | OnDisconnect::Keep => return None,
            OnDisconnect::Continue => None,
            OnDisconnect::StopAfter(time) => Some((time, grace_of(spec))),
        };
        Some(Box::new(Self { stop_after, lost_at: None, replaces: None }))
    }

    /// The run goes on with this spec. A shorter `shutdown` may never reach the node, so the longest one counts.
    pub(crate) fn allow_for(&mut self, spec: &ProcessSpec) {
        if let Some((_, grace)) = &mut self.stop_after {
            *grace = grace_of(spec).max(*grace);
        }
    }
}

impl Run {
    /// Whether it was assigned with `on_disconnect = "continue"`.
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

    /// The copy that goes on instead of this run if its node returns now.
    pub fn replaces(&self) -> Option<&CutOffCopy> {
        self.outage.as_ref()?.replaces.as_ref().filter(|_| self.stopping.is_none())
    }
}

/// The check of a spec refuses an infinite `shutdown` with `stop_after`.
fn grace_of(spec: &ProcessSpec) -> Duration {
    spec.shutdown.limit().unwrap_or(MAX_TIME)
}
