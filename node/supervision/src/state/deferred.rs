//! Work that did not fit into one step, and that a later entry of the log continues.

use std::time::Duration;

use imbl::OrdSet;
use pando_protocol::ids::{NodeName, Path, SessionId};
use serde::{Deserialize, Serialize};

/// A session that ends or shuts down. Each step visits some of its runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionTeardown {
    /// The node.
    pub node: NodeName,
    /// The session.
    pub session: SessionId,
    /// What happens to the runs.
    pub kind: TeardownKind,
    /// The last run that was visited.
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
    /// The node stopped all runs while no majority could hear it.
    Stopped,
    /// The node never used the session.
    NeverBegan,
}

/// Large groups that just failed to find room. A try visits all members, so not every event may cause one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementRetry {
    /// When they may try again.
    pub until: Duration,
    /// The groups and colocated supervisors that wait to start.
    pub waiting: OrdSet<Path>,
    /// Whether moves off drained nodes wait too.
    pub drains: bool,
    /// Whether a try was skipped, and has to be made when the cooldown ends.
    pub skipped: bool,
}
