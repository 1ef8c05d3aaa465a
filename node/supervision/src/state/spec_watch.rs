//! Stores the evidence of whether a spec has worked, so that a revert can return to it.
//! `tree/good_specs.rs` has the rules.

use std::time::Duration;

use pando_protocol::readiness::HOLD;
use serde::{Deserialize, Serialize};

use crate::state::cluster::Cluster;
use crate::state::spec_history::KeptSpec;

/// A spec loses its mark if it spends a budget this soon after its tree became whole. A later failure probably has
/// another cause.
pub const FIRST_MINUTE: Duration = Duration::from_secs(60);

/// How a spec has fared. It becomes good by the mere passing of time, so no timer can be late for the next spec.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecWatch {
    /// The cluster time since which the tree has been whole. Once the spec is good, this stays as it is.
    pub whole_since: Option<Duration>,
    /// Whether the spec has lost its mark. It must then stay whole for a minute, or each recovery would mark it again.
    pub has_failed: bool,
    /// How long the first spec of a tree must stay whole, because no update watches its processes.
    pub healthy_for: Duration,
}

impl SpecWatch {
    /// Whether the spec is good at this cluster time.
    pub fn is_passed(self, now: Duration) -> bool {
        let needed = if self.has_failed { FIRST_MINUTE } else { HOLD };
        self.whole_since
            .is_some_and(|since| now >= since + needed.max(self.healthy_for))
    }
}

impl Cluster {
    /// Whether a spec is known to work. One from before version 9 of the rules counts if its updates have finished.
    pub fn is_good(&self, kept: &KeptSpec) -> bool {
        match kept.watch {
            Some(watch) => watch.is_passed(self.head.now),
            None => kept.is_complete,
        }
    }
}
