//! Stores work that is too much for one entry of the Raft log, so that a later entry continues it.

use std::time::Duration;

use imbl::OrdSet;
use pando_protocol::ids::{NodeName, Path, SessionId};
use serde::{Deserialize, Serialize};

/// The progress of handling the runs of a session that ends or shuts down. Each log entry handles only some of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionTeardown {
    /// The node of the session.
    pub node: NodeName,
    /// The id of the session.
    pub session: SessionId,
    /// What happens to the runs.
    pub kind: TeardownKind,
    /// The path of the last run that was handled so far. The teardown continues after it in a later log entry.
    pub after: Option<Path>,
}

/// What happens to the runs of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TeardownKind {
    /// The node shuts down. In each tree, its run that is last in start order is asked to stop.
    ShuttingDown,
    /// The lease ran out. All runs are lost, except those that `on_disconnect` lets go on, which become unreachable.
    LeaseExpired,
    /// All runs are lost, for this reason. Rules before version 8 also store the two last variants in this form.
    Lost(String),
    /// The node has stopped all its runs while it could not reach a majority of the voters.
    Stopped,
    /// The node never used the session.
    NeverBegan,
    /// The lease ran out, and no run can outlive it. All runs are lost.
    LostWithLease,
    /// The guard has reported that it killed all runs. The text says how the node's process ended.
    Obituary(String),
}

/// The reason that users see for the runs that are lost with a lease.
pub(crate) const LEASE_EXPIRED: &str = "silent beyond its lease";

impl TeardownKind {
    /// Why the runs are lost, as text for users. It is `None` if the runs do not count as lost.
    pub(crate) fn reason_for_loss(&self) -> Option<String> {
        match self {
            Self::LeaseExpired | Self::LostWithLease => Some(LEASE_EXPIRED.to_owned()),
            Self::Obituary(how) => Some(format!("{how} (obituary)")),
            Self::Lost(how) => Some(how.clone()),
            Self::ShuttingDown | Self::Stopped | Self::NeverBegan => None,
        }
    }

    /// Whether the runs are lost only because the lease ran out.
    pub(crate) fn is_by_lease(&self) -> bool {
        match self {
            Self::LeaseExpired | Self::LostWithLease => true,
            Self::Lost(how) => how == LEASE_EXPIRED, // Only rules before version 8 store this.
            Self::Obituary(_) | Self::ShuttingDown | Self::Stopped | Self::NeverBegan => false,
        }
    }

    /// The form in which rules before version 8 store this kind.
    pub(crate) fn in_older_form(&self) -> Self {
        match (self, self.reason_for_loss()) {
            (Self::LostWithLease | Self::Obituary(_), Some(how)) => Self::Lost(how),
            _ => self.clone(),
        }
    }
}

/// A delay before large groups that have just found no free slots try again. Placing a group visits all its members,
/// which is too expensive to repeat after every change in the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementRetry {
    /// The cluster time at which the groups may try again.
    pub until: Duration,
    /// The groups and colocated supervisors that wait to start.
    pub waiting: OrdSet<Path>,
    /// Whether moves off drained nodes wait too.
    pub drains: bool,
    /// Whether an attempt at placement was skipped during the delay, and has to be made when the delay ends.
    pub skipped: bool,
}
