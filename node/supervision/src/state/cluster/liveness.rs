//! Stores the state of runs that fail their liveness check.

use std::time::Duration;

use imbl::OrdSet;
use pando_protocol::ids::Path;
use serde::{Deserialize, Serialize};

use super::Run;

/// A liveness or readiness check that has failed too often on a run that had become ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingCheck {
    /// How the check failed, worded to complete a sentence that begins with "the check".
    pub why: String,
    /// The cluster time at which the failure was first reported.
    pub since: Duration,
    /// Whether the run is being stopped because of this failure. Until then, it can recover.
    pub is_stopped: bool,
}

/// The order in which the unhealthy workers of a pool restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolRecovery {
    /// The unhealthy worker that was last stopped for a restart. No other unhealthy worker of the pool restarts until
    /// the new run of this one passes or fails its liveness check.
    pub restarting: Option<Path>,
    /// The indexes of the workers that wait for their restart, ordered by the time at which they failed.
    pub waiting: OrdSet<(Duration, u32)>,
}

impl Run {
    /// Whether the run was ready, and now fails its liveness check or its repeated readiness check.
    pub fn fails_a_check(&self) -> bool {
        self.failing.is_some() || self.unready.is_some()
    }

    /// Whether the run is being stopped because it failed its liveness check. Unlike other stops, this one counts as a
    /// crash.
    pub fn is_stopped_as_unhealthy(&self) -> bool {
        self.failing.as_ref().is_some_and(|failing| failing.is_stopped)
    }
}
