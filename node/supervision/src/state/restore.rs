//! The state of a backup that is being restored. The rules for it are in `backup/restore.rs`.

use std::time::Duration;

use pando_protocol::added;
use serde::{Deserialize, Serialize};

use crate::state::cluster::Cluster;

/// A restore that has begun. It is part of the state, so it survives snapshots and changes of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnfinishedRestore {
    /// The progress of the restore.
    pub progress: RestoreProgress,
    /// The parts of the backup that have arrived. No rule reads them before the last step.
    pub staged: Cluster,
}

/// The progress of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreProgress {
    /// The id by which the steps of the restore refer to the backup.
    pub backup: u64,
    /// The number of pieces that have arrived.
    pub pieces: u64,
    /// The cluster time of the latest step.
    pub at: Duration,
    /// When the backup was saved. This is set only if a single tree is restored.
    #[serde(default, with = "added::TreeRestore")]
    pub of_tree: Option<BackupMoment>,
}

/// When a backup was saved, relative to the time of the restoring cluster. It takes two values, because the backup may
/// be older than that cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupMoment {
    /// The cluster time at which the restore began.
    pub begun: Duration,
    /// The age of the backup at that time.
    pub age: Duration,
}
