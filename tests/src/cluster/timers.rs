//! Sets the leases and election timeouts of the nodes of a test.

use std::time::Duration;

/// The lease of most tests. Even a very busy machine does not stall a node for this long.
pub const PATIENT_LEASE: Duration = Duration::from_secs(20);
/// The lease of tests that wait for its end.
pub const SHORT_LEASE: Duration = Duration::from_secs(4);
/// A longer election timeout would only delay the tests that need an election.
const LONGEST_ELECTION: Duration = Duration::from_millis(1_600);

/// Which timer flags the nodes of a cluster get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timers {
    /// This lease, with elections that are as patient as the lease allows.
    Lease(Duration),
    /// No flags. This is for benchmarks, for tests of the shipped timers, and for tests that pass their own flags.
    Shipped,
}

impl Timers {
    /// No lease ends and no election begins by itself. A killed node is still replaced at once, because its guard reports it.
    pub const PATIENT: Self = Self::Lease(PATIENT_LEASE);
    /// For tests that pause or cut off a node, or take the majority away, and then wait for a lease to end.
    pub const SHORT: Self = Self::Lease(SHORT_LEASE);

    /// The flags for `pando-node run`.
    pub fn flags(self) -> Vec<String> {
        let Self::Lease(lease) = self else { return Vec::new() };
        // A node refuses a lease that is shorter than six election timeouts.
        let election = LONGEST_ELECTION.min(lease / 6);
        let times = [
            ("lease", lease),
            ("election-max", election),
            ("election-min", election / 2),
            ("heartbeat", election / 8),
        ];
        times
            .map(|(flag, time)| format!("--{flag}={}", time.as_millis()))
            .into()
    }
}
