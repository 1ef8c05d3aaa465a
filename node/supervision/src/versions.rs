//! The versions of the rules, and the version that each command needs. A voter cannot read a command of a newer
//! version.

use pando_protocol::added::{self, Feature};
use pando_protocol::codec;
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::ProcessSpec;

use crate::command::{Command, EndProof};
use crate::state::cluster::{Cluster, Node};

/// The version with the first changes after the first release, which had version 2. New behavior must be guarded by
/// [`Cluster::follows`], because voters of the first release apply the same log.
pub const RULES_3: u32 = 3;
/// The version that introduced added fields, safer spec changes and message ids that are never reused.
pub const RULES_4: u32 = 4;
/// The version that brought backups, tokens, health checks, limits, rolling updates, dependencies and files.
pub const RULES_5: u32 = 5;
/// The version that corrected the trials of rolling updates, trial starts after a dependency wait, schedules that
/// cannot be planned, and changes of parameters.
pub const RULES_6: u32 = 6;
/// The version that brought cluster ids, children that keep running during an outage, message keys, and the present
/// rule for failed messages.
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
    /// Returns a feature of the spec that this node's version of Pando does not support, if there is one.
    pub fn too_old_for(&self, spec: &ProcessSpec) -> Option<Feature> {
        (self.rules < crate::RULES).then(|| codec::newest_demand(spec))?.filter(|feature| feature.since > self.rules)
    }
}

impl Command {
    /// Checks that a voter with the rules version `current` can read this command. Pass the version of the state. A
    /// command that needs a newer version is refused with [`Rejection::RulesTooOld`].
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
