//! From which version of the rules on a command may stand in the log: a voter of an older build could not read it.

use pando_protocol::message::Change;
use pando_protocol::rejection::Rejection;
use pando_protocol::session::Observation;

use crate::command::Command;
use crate::mail::MAIL_RULES;
use crate::state::cluster::Cluster;

/// What every build can read.
const FIRST_RULES: u32 = 1;
/// The version that holds every rule which changed after the first release (that one had version 2).
/// Code does what is new only if [`Cluster::follows`] says so: voters of the first release apply the same log.
pub const RULES_3: u32 = 3;
/// The version that brought added fields, safer changes of specs and message ids that are never used twice.
pub const RULES_4: u32 = 4;

impl Cluster {
    /// Whether the cluster follows the rules of this version, or newer ones.
    pub(crate) fn follows(&self, version: u32) -> bool {
        self.head.rules >= version
    }
}

impl Command {
    /// Refuses what a voter may not be able to read that knows no newer rules than `current`, those of the state.
    ///
    /// # Errors
    /// [`Rejection::RulesTooOld`].
    pub fn readable_under(&self, current: u32) -> Result<(), Rejection> {
        let needed = self.rules_needed();
        if needed <= current {
            return Ok(());
        }
        let what = match self {
            Self::Write(_) => "this request".into(),
            Self::Observe { node, .. } => format!("what {node} tells of its workers"),
            Self::Tick | Self::GrantSession(_) | Self::EndSession { .. } | Self::RaiseRules(_) | Self::Stand(_) => {
                "what the leader found".into()
            }
        };
        Err(Rejection::RulesTooOld { what, needed, current })
    }

    /// A new variant of anything here, or below it, names the version that it came with.
    fn rules_needed(&self) -> u32 {
        match self {
            Self::Tick | Self::GrantSession(_) | Self::EndSession { .. } | Self::RaiseRules(_) | Self::Stand(_) => {
                FIRST_RULES
            }
            Self::Write(write) => match &write.change {
                Change::Apply(_)
                | Change::Delete(_)
                | Change::Start(_)
                | Change::Stop(_)
                | Change::Restart(_)
                | Change::Drain(_)
                | Change::Undrain(_)
                | Change::RemoveNode(_)
                | Change::RemoveDeadNode(_)
                | Change::Quarantine(_) => FIRST_RULES,
                Change::ApplyLeaving(..)
                | Change::DeleteLeaving(..)
                | Change::Scale { .. }
                | Change::Send { .. }
                | Change::Pause(_)
                | Change::Resume(_)
                | Change::Redrive { .. }
                | Change::PurgeDead { .. }
                | Change::PurgeWaiting(_) => MAIL_RULES,
            },
            Self::Observe { observation, .. } => match observation {
                Observation::Started { .. }
                | Observation::Ready { .. }
                | Observation::Exited { .. }
                | Observation::NeverStarted { .. }
                | Observation::Leaving
                | Observation::Left
                | Observation::Kept { .. }
                | Observation::Stopping { .. } => FIRST_RULES,
                Observation::WorkerReady { .. } | Observation::Settled(_) => MAIL_RULES,
            },
        }
    }
}
