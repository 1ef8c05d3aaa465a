//! Whether a member has reached the state that its spec asks for.

use serde::{Deserialize, Serialize};

use super::Verdict;
use crate::types::codec::table as added;

/// Whether what a spec asks for is there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct Settled {
    /// Whether everything at and below the path that should run is ready.
    pub whole: bool,
    /// Why it can never become whole by itself: a failed tree, with its causes.
    pub failed: Option<String>,
    /// The verdict on the member.
    pub verdict: Verdict,
    /// Children that are ready.
    pub ready: u32,
    /// Children that should run.
    pub configured: u32,
    /// What is missing, for a line of progress: the first few members and what each waits for.
    pub missing: Vec<String>,
    /// Whether a rolling update is replacing a process now.
    #[serde(default, with = "added::SettledUpdating")]
    pub updating: bool,
    /// Why it will not become whole by itself although the tree runs: an update has halted, or a child has failed.
    #[serde(default, with = "added::SettledStuck")]
    pub stuck: Option<String>,
    /// Why the last update of the tree was reverted automatically.
    #[serde(default, with = "added::SettledReverted")]
    pub reverted: Option<String>,
    /// Whether a template at or below the path is up, so that children can be spawned.
    #[serde(default, with = "added::SettledTemplate")]
    pub can_spawn: bool,
}
