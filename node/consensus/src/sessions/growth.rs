//! Chooses the lease for the size of the cluster.
//! The time between two beats grows with the lease, so the leader never gets more than [`BEATS_PER_SECOND`].

use std::time::Duration;

use pando_protocol::session::MAX_STORED_LEASE;
use tokio::time::Instant;

/// One thread of the leader answers all beats, and must have time to spare for an election.
const BEATS_PER_SECOND: u32 = 1_000;
/// A cluster that has lost most of its nodes needs its long lease when they return.
const SHRINKS_AFTER: Duration = Duration::from_secs(600);

/// How the lease follows the number of nodes that are up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseGrowth {
    /// The configured lease serves this many nodes. Twice as many get twice the lease, and so on.
    pub nodes_per_step: usize,
    /// The lease shrinks once it has been too long for this time.
    pub shrinks_after: Duration,
}

impl LeaseGrowth {
    /// The growth for nodes that are configured with this time between two beats.
    pub fn for_beat(beat: Duration) -> Self {
        Self {
            nodes_per_step: (beat * BEATS_PER_SECOND).as_secs().max(1) as usize,
            shrinks_after: SHRINKS_AFTER,
        }
    }
}

/// Advises the lease during one leadership.
pub(super) struct LeaseAdvisor {
    configured: Duration,
    growth: Option<LeaseGrowth>,
    too_long_since: Option<Instant>,
}

impl LeaseAdvisor {
    pub fn new(configured: Duration, growth: Option<LeaseGrowth>) -> Self {
        Self {
            configured,
            growth,
            too_long_since: None,
        }
    }

    /// The lease for this many nodes, given the `current` advice. Zero stands for the configured lease.
    pub fn advise(&mut self, now: Instant, nodes: usize, current: Duration) -> Duration {
        let Some(growth) = self.growth else {
            return Duration::ZERO;
        };
        let fitting = match nodes.div_ceil(growth.nodes_per_step) {
            0 | 1 => Duration::ZERO,
            steps => (self.configured * steps as u32).min(MAX_STORED_LEASE),
        };
        if fitting >= current {
            self.too_long_since = None;
            return fitting;
        }
        if now < *self.too_long_since.get_or_insert(now) + growth.shrinks_after {
            current
        } else {
            fitting
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(2);

    #[test]
    fn the_lease_grows_at_once_and_shrinks_only_after_a_while() {
        let mut advisor = LeaseAdvisor::new(LEASE, Some(LeaseGrowth::for_beat(LEASE / 10)));
        let now = Instant::now();
        let leases = [0, 200, 201, 1_000].map(|nodes| advisor.advise(now, nodes, Duration::ZERO).as_secs());
        assert_eq!(leases, [0, 0, 4, 10]);
        assert_eq!(advisor.advise(now, 3, LEASE * 5), LEASE * 5);
        assert_eq!(advisor.advise(now + SHRINKS_AFTER, 3, LEASE * 5), Duration::ZERO);
    }

    #[test]
    fn the_size_never_changes_a_lease_that_the_operator_has_set() {
        assert_eq!(
            LeaseAdvisor::new(LEASE, None).advise(Instant::now(), 1_000, LEASE * 5),
            Duration::ZERO
        );
    }
}
