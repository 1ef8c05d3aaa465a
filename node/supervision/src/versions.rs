//! From which version of the rules on a command may stand in the log: a voter of an older build could not read it.

use pando_protocol::added::{self, Feature};
use pando_protocol::codec;
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::ProcessSpec;

use crate::command::{Command, EndProof};
use crate::state::cluster::{Cluster, Node};

/// The version that holds every rule which changed after the first release (that one had version 2).
/// Code does what is new only if [`Cluster::follows`] says so: voters of the first release apply the same log.
pub const RULES_3: u32 = 3;
/// The version that brought added fields, safer changes of specs and message ids that are never used twice.
pub const RULES_4: u32 = 4;
/// The version that brought backups, tokens, health checks, limits, rolling updates, dependencies and files.
pub const RULES_5: u32 = 5;
/// The version that corrected trials of new versions, scouts, schedules that cannot be planned, and changes of parameters.
pub const RULES_6: u32 = 6;
/// The version that brought cluster ids, children that keep running during an outage, keys, and the present rule for failed messages.
pub const RULES_7: u32 = 7;
/// The version in which every change records all work that can follow from it. See `state/agenda.rs`.
pub const RULES_8: u32 = 8;

impl Cluster {
    /// Whether the cluster follows the rules of this version, or newer ones.
    pub(crate) fn follows(&self, version: u32) -> bool {
        self.head.rules >= version
    }
}

impl Node {
    /// The feature of this child for which the node's program is too old.
    pub fn too_old_for(&self, spec: &ProcessSpec) -> Option<Feature> {
        (self.rules < crate::RULES).then(|| codec::newest_demand(spec))?.filter(|feature| feature.since > self.rules)
    }
}

impl Command {
    /// Refuses what a voter may not be able to read that knows no newer rules than `current`, those of the state.
    ///
    /// # Errors
    /// [`Rejection::RulesTooOld`].
    pub fn readable_under(&self, current: u32) -> Result<(), Rejection> {
        if current >= crate::RULES {
            return Ok(());
        }
        let kind = match self {
            Self::EndSession { proof: EndProof::Silence(_), .. } => Some(added::TIMED_SILENCE),
            Self::Tick | Self::GrantSession(_) | Self::EndSession { .. } | Self::RaiseRules(_) | Self::Stand(_) => None,
            Self::NodeKnows { .. } => Some(added::NODE_KNOWS),
            Self::RestartCountdowns => Some(added::FRESH_COUNTDOWNS),
            Self::Identify(_) => Some(added::CLUSTER_ID),
            Self::GrantKnownSession { .. } => Some(added::KNOWN_SESSIONS),
            Self::SendDue { .. } => Some(added::SCHEDULING),
            Self::Write(write) => added::of_change(&write.change),
            Self::Observe { observation, .. } => added::of_observation(observation),
        };
        match kind.max(codec::newest_demand(self)).filter(|feature| feature.since > current) {
            Some(Feature { since, name }) => {
                Err(Rejection::RulesTooOld { what: name.into(), needed: since, current, too_old: Vec::new() })
            }
            None => Ok(()),
        }
    }
}
