//! The versions of the rules, which define how the replicated state machine behaves, and the version that each command
//! needs. A voter cannot read a command of a version newer than its own.

use pando_protocol::added::{self, Feature};
use pando_protocol::codec;
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::ProcessSpec;

use crate::command::{Command, EndProof};
use crate::state::cluster::{Cluster, Node};

/// The first version of the state machine's rules after the first release, which had version 2. New behavior must check
/// the version with [`Cluster::follows`], because older voters apply the same log and must reach the same state.
pub const RULES_3: u32 = 3;
/// The version of the rules that allowed new fields in existing encoded types, made spec changes safer, and stopped
/// reusing message ids.
pub const RULES_4: u32 = 4;
/// The version that brought backups, tokens, health checks, limits, rolling updates, dependencies and files.
pub const RULES_5: u32 = 5;
/// The version of the rules that fixed four things: the health checks of rolling updates, the start of children that
/// waited for a dependency, cron schedules whose next time cannot be computed, and changes to the parameters of
/// templates.
pub const RULES_6: u32 = 6;
/// The version of the rules that brought cluster ids, children that keep running during an outage, message keys, and
/// the handling of failed messages that `docs/failed-messages.md` describes.
pub const RULES_7: u32 = 7;
/// The version of the rules in which each change to a member, node, tree or mailbox automatically queues its follow-up
/// work, such as placement or delivery. See `state/agenda.rs`. It also avoids nodes that have had a setback.
pub const RULES_8: u32 = 8;
/// The version of release 0.9. It is the only one that may still change.
pub const RULES_9: u32 = 9;

impl Cluster {
    /// Whether the cluster follows the rules of this version, or newer ones.
    pub(crate) fn follows(&self, version: u32) -> bool {
        self.head.rules >= version
    }
}

impl Node {
    /// Returns a feature of the spec that this node's version of Pando does not support, if there is one.
    pub fn too_old_for(&self, spec: &ProcessSpec) -> Option<Feature> {
        (self.rules < crate::RULES)
            .then(|| codec::newest_demand(spec))?
            .filter(|feature| feature.since > self.rules)
    }
}

impl Command {
    /// Checks that every voter can read this command. `current` is the version of the rules that the cluster follows. A
    /// command that needs a newer version is refused with [`Rejection::RulesTooOld`].
    pub fn readable_under(&self, current: u32) -> Result<(), Rejection> {
        if current >= crate::RULES {
            return Ok(());
        }
        let kind = match self {
            Self::EndSession {
                proof: EndProof::Silence(_),
                ..
            } => Some(added::TIMED_SILENCE),
            Self::Tick | Self::GrantSession(_) | Self::EndSession { .. } | Self::RaiseRules(_) | Self::Stand(_) => None,
            Self::NodeKnows { .. } => Some(added::NODE_KNOWS),
            Self::RestartCountdowns => Some(added::FRESH_COUNTDOWNS),
            Self::Identify(_) => Some(added::CLUSTER_ID),
            Self::GrantKnownSession { .. } => Some(added::KNOWN_SESSIONS),
            Self::Penalize { .. } | Self::NoteLease(_) => Some(added::SUSPECT_NODES),
            Self::NoteCommitTime(_) => Some(added::COMMIT_TIMES),
            Self::NoteMailCapacity(_) => Some(added::LARGE_MAILBOXES),
            Self::AdviseLease(_) | Self::NoteLate(_) | Self::EndSessions(_) => Some(added::STORED_LEASES),
            Self::SkipNumbers(_) => Some(added::SKIPPED_NUMBERS),
            Self::SendDue { .. } => Some(added::SCHEDULING),
            Self::Write(write) => added::of_change(&write.change),
            Self::Observe { observation, .. } => added::of_observation(observation),
        };
        match kind
            .max(codec::newest_demand(self))
            .filter(|feature| feature.since > current)
        {
            Some(Feature { since, name }) => Err(Rejection::RulesTooOld {
                what: name.into(),
                needed: since,
                current,
                too_old: Vec::new(),
            }),
            None => Ok(()),
        }
    }
}
