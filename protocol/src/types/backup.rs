//! Defines what a backup consists of, and the steps that restore it. See `docs/backups.md`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::types::ids::TreeName;
use crate::types::mail::Payload;

/// One record of a backup. A node streams these records, and the backup file stores them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupRecord {
    /// The first record.
    Summary(BackupSummary),
    /// A piece of the encoded cluster state, small enough for one Raft log entry. Only the state machine decodes it.
    State(Payload),
    /// The content of a file that a spec names.
    File(Bytes),
    /// The last record. A stream that ends without it is incomplete.
    End,
}

/// Where a backup comes from, and what it contains.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct BackupSummary {
    /// The name of the cluster.
    pub cluster: String,
    /// The time at which the backup was saved, in milliseconds since the Unix epoch.
    pub saved_at: u64,
    /// The build of the voter that saved the backup.
    pub build: String,
    /// The version of the replicated state machine (the rules) that the cluster used.
    pub rules: u32,
    /// The number of trees.
    pub trees: u64,
    /// The number of processes in all trees, whether they ran or not.
    pub children: u64,
    /// The number of mailboxes.
    pub mailboxes: u64,
    /// The number of messages that were waiting or in flight.
    pub messages: u64,
    /// The number of dead letters.
    pub dead_letters: u64,
    /// The number of files that were sent with specs.
    pub files: u64,
    /// The size of the cluster state in bytes, as counted against a voter's memory limit.
    pub state_bytes: u64,
}

/// One step of a restore. Only the last step changes what the cluster runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreStep {
    /// The first bytes of the backup's checksum. They keep a restore from mixing data of two different backups.
    pub backup: u64,
    /// The action of this step.
    pub action: RestoreAction,
}

/// What a [`RestoreStep`] does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreAction {
    /// Checks that the cluster can take the backup, and abandons any unfinished restore.
    Begin(BackupSummary),
    /// Stores the next [`BackupRecord::State`].
    Add {
        /// The number of pieces before this one.
        after: u64,
        /// The piece of the state.
        piece: Payload,
    },
    /// Puts the stored state into effect.
    Finish {
        /// The number of pieces.
        pieces: u64,
        /// The age of the backup. The original cluster may have used further incarnation and message numbers since
        /// then. The restore skips numbers in proportion to this age, so that none is used twice.
        age_seconds: u32,
    },
    /// One step of a restore of only this tree. Unlike a full restore, it does not need an empty cluster.
    Tree(TreeName, TreeStep),
}

/// One step of restoring a single tree from a backup. A restore is one `Begin`, an `Add` for each piece of the
/// backed-up state, and one `Finish`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TreeStep {
    /// Checks that the cluster can take the tree.
    Begin {
        /// The version of the state machine with which the backup was saved.
        rules: u32,
        /// The age of the backup.
        age_seconds: u32,
    },
    /// Takes the next piece of the backed-up cluster state, and stores only the data that belongs to this tree.
    Add {
        /// The number of pieces before this one.
        after: u64,
        /// The piece of the state.
        piece: Payload,
    },
    /// Adds the tree to the cluster, stopped.
    Finish {
        /// The number of pieces.
        pieces: u64,
    },
}
