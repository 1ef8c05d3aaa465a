//! Work that did not fit into one step, and that a later entry of the log continues.

use std::time::Duration;

use imbl::OrdSet;
use pando_protocol::ids::{NodeName, Path, SessionId};
use serde::{Deserialize, Serialize};

/// The progress of a session that ends or shuts down. Each step handles some of its runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionTeardown {
    /// The node of the session.
    pub node: NodeName,
    /// The id of the session.
    pub session: SessionId,
    /// What happens to the runs.
    pub kind: TeardownKind,
    /// The path of the last run that was handled. The next step continues after it.
    pub after: Option<Path>,
}

/// What happens to the runs of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TeardownKind {
    /// The node shuts down, and the last run of each tree is asked to stop.
    ShuttingDown,
    /// The lease ran out. All runs are lost, except those that become unreachable.
    LeaseExpired,
    /// All runs are lost, for this reason.
    Lost(String),
    /// The node has stopped all its runs while it could not reach a majority of the voters.
    Stopped,
    /// The node never used the session.
    NeverBegan,
}

/// The placement retry delay of large groups that have just failed to find free slots. A try visits all members, so it
/// is too expensive to repeat after every event.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementRetry {
    /// The cluster time at which the groups may try again.
    pub until: Duration,
    /// The groups and colocated supervisors that wait to start.
    pub waiting: OrdSet<Path>,
    /// Whether moves off drained nodes wait too.
    pub drains: bool,
    /// Whether a try was skipped, and has to be made when the delay ends.
    pub skipped: bool,
}
