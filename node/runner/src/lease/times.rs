//! Defines the length of a lease, and the times that follow from it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How often a node renews its lease, and how long the lease lasts.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct LeaseTimes {
    /// The time between two requests to renew the lease.
    pub beat: Duration,
    /// The length of a lease.
    pub lease: Duration,
    /// Whether both grow with the size of the cluster. It is false if the operator has set one of them.
    pub may_grow: bool,
}

impl LeaseTimes {
    /// The times for the lease that the leader advises.
    pub(crate) fn grown_to(self, advised: Duration) -> Self {
        if !self.may_grow || advised <= self.lease {
            return self;
        }
        Self {
            beat: self.beat * self.factor(advised),
            lease: advised,
            ..self
        }
    }

    /// How many of these leases fit into a longer one.
    pub(crate) fn factor(self, longer: Duration) -> u32 {
        longer.div_duration_f64(self.lease) as u32
    }

    /// After this time without an answer, the node assumes that the leader may have changed.
    pub(crate) fn leader_timeout(self) -> Duration {
        (self.beat * 3).min(self.lease / 4)
    }
}
