//! A backup on its way into the cluster. The rules for it are in `backup/restore.rs`.

use std::time::Duration;

use pando_protocol::added;
use serde::{Deserialize, Serialize};

use crate::state::cluster::Cluster;

/// A restore that has begun. It is part of the state, so it survives snapshots and changes of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnfinishedRestore {
    /// How far it is.
    pub progress: RestoreProgress,
    /// The parts that have arrived. No rule looks at them before the last step.
    pub staged: Cluster,
}

/// How far a restore is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreProgress {
    /// The backup, as its steps name it.
    pub backup: u64,
    /// The number of pieces that have arrived.
    pub pieces: u64,
    /// The cluster time of the latest step.
    pub at: Duration,
    /// It is set if only one tree is restored.
    #[serde(default, with = "added::TreeRestore")]
    pub of_tree: Option<BackupMoment>,
}

/// When a backup was saved, by the time of the cluster that restores it. That may be before this cluster began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupMoment {
    /// The cluster time at which the restore began.
    pub begun: Duration,
    /// The age of the backup at that time.
    pub age: Duration,
}
