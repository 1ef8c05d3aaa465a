//! Defines the state of a member that recovers from a failure. `tree/recovery.rs` has the rules.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::added;
use pando_protocol::cause::CauseChain;
use pando_protocol::ids::Path;
use pando_protocol::spec::{RecoverPace, Restart};
use serde::{Deserialize, Serialize};

use super::Cluster;
use crate::state::subtree::upwards;

/// The time from the failure of a tree or held child until a try has lasted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downtime {
    /// Why the member failed first.
    pub first_cause: Arc<CauseChain>,
    /// When that was, in milliseconds since the Unix epoch.
    pub since: u64,
    /// The process that caused the latest failure. A try has lasted once this process stays healthy.
    pub culprit: Path,
    /// How often the member was started again.
    pub tries: u32,
    /// Whether the member pauses or is being tried.
    pub stage: DowntimeStage,
    /// The cluster time at which the stage ends. A pause has none while a supervisor above the member is not up, and a
    /// try has none until the culprit is healthy.
    pub due: Option<Duration>,
    /// The supervisors below the member that an operator has started during this try. They start all their children.
    pub started_afresh: BTreeSet<Path>,
    /// The tries that no longer lengthen the pause, because a run has been ready for long enough since.
    #[serde(default, with = "added::EarlierTries")]
    pub earlier_tries: u32,
}

/// The two stages between which a [`Downtime`] alternates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DowntimeStage {
    /// The member is failed.
    Pause,
    /// The member was started again.
    Try,
}

impl Cluster {
    /// The downtime of the member at `path`, if it is in one.
    pub fn downtime(&self, path: &Path) -> Option<&Downtime> {
        self.member(path)?.downtime.as_deref()
    }

    /// The members at and above `path` that are in a downtime, the nearest first.
    pub fn downtimes_around(&self, path: &Path) -> Vec<(Path, &Downtime)> {
        if self.index.downtimes.is_empty() {
            return Vec::new();
        }
        upwards(path)
            .filter_map(|at| Some((at.clone(), self.downtime(&at)?)))
            .collect()
    }

    /// Whether a start of this supervisor belongs to a recovery, and so leaves down what has ended on purpose.
    pub(crate) fn starts_in_recovery(&self, supervisor: &Path) -> bool {
        let is_afresh = |downtime: &Downtime| upwards(supervisor).any(|at| downtime.started_afresh.contains(&at));
        self.downtimes_around(supervisor)
            .iter()
            .any(|(_, downtime)| !is_afresh(downtime))
    }

    /// Whether the member is in a try that its next failure ends.
    pub fn has_one_start(&self, path: &Path) -> bool {
        self.downtime(path)
            .is_some_and(|downtime| downtime.stage == DowntimeStage::Try)
            && self.process(path).is_some()
            && self.recovery_of(path).is_some_and(|pace| pace.one_start)
            && self.is_isolated(path)
    }

    /// The times with which a member would recover. A job or another temporary child never does.
    pub fn recovery_of(&self, path: &Path) -> Option<RecoverPace> {
        let pace = self.policies(path)?.recovery_of(path)?;
        if self.member(path)?.restart == Restart::Temporary {
            return None;
        }
        Some(pace)
    }
}
