//! Stores the penalties for which placement avoids a node. A [`Refusal`] concerns one child, and a [`NodePenalty`] all.

use std::time::Duration;

use pando_protocol::added;
use pando_protocol::ids::Path;
use serde::{Deserialize, Serialize};

use super::{Node, Refusal};

/// The half-life of a penalty.
const PENALTY_HALVES: Duration = Duration::from_secs(60);

/// The recent setbacks of a node: losses, troubles with its disk, and runs that it could not start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePenalty {
    /// How many setbacks still count, and the last of them.
    pub setbacks: Refusal,
    /// How often the node was lost since this penalty began.
    pub losses: u32,
    /// Whether the node is lost and has not returned yet. The penalty then begins to decay only at its return.
    pub awaits_return: bool,
    /// The child that has filled the disk of the node. It stays there, so that it fills no second disk.
    #[serde(default, with = "added::DiskFiller")]
    pub filler: Option<Path>,
}

impl Refusal {
    /// The time from `now` until the penalty has decayed to zero.
    pub fn penalty_left(&self, now: Duration) -> Duration {
        (self.at + PENALTY_HALVES * (u32::BITS - self.count.leading_zeros())).saturating_sub(now)
    }

    /// The number of failures that still count at `now`. It halves every minute.
    pub fn count_at(&self, now: Duration) -> u32 {
        let halvings = now.saturating_sub(self.at).as_secs() / PENALTY_HALVES.as_secs();
        self.count
            .checked_shr(u32::try_from(halvings).unwrap_or(u32::MAX))
            .unwrap_or(0)
    }
}

impl Node {
    /// The node's penalty, unless it has decayed.
    pub fn penalty_at(&self, now: Duration) -> Option<&NodePenalty> {
        self.penalty
            .as_deref()
            .filter(|penalty| penalty.setbacks.count_at(now) > 0)
    }

    /// Whether the node ranks behind all healthy nodes.
    pub fn is_avoided(&self, now: Duration) -> bool {
        self.is_late || self.penalty_at(now).is_some()
    }
}
