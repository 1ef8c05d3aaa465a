//! The errors of the Raft log and of snapshots.

use std::io;
use std::path::PathBuf;

use pando_node_host::disk::remedy;

/// The advice in error messages about a data folder that cannot be used. It warns against restoring a copy of the
/// folder. The copy may lack votes and entries that the voter has acknowledged, which would break Raft's guarantees.
pub(super) const START_EMPTY: &str = "move the data folder away but keep the certificate, and start the node again under the same name and address. \
     The node starts empty, and the leader adds it again if a majority of the voters is up; never restore an older \
     copy of a voter while the other voters keep running (if this is the only voter, restore its newest copy)";

/// The reason why the Raft log or a snapshot cannot be used. Each of these errors stops the node, except a
/// failed transfer of a snapshot, and a full disk after the start.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A file operation has failed.
    #[error("cannot {doing} {}: {}, then start the node again", .path.display(), remedy(.source))]
    Io {
        /// The operation that failed, as a verb for the message.
        doing: &'static str,
        /// The file or folder of the operation.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The bytes on disk are not those that were written.
    #[error(
        "{} is damaged at byte {offset} ({place}): {what}; nothing was changed; {START_EMPTY}",
        .path.display()
    )]
    Damaged {
        /// The damaged file.
        path: PathBuf,
        /// The offset of the damaged piece in the file, in bytes.
        offset: u64,
        /// The name of the damaged piece, such as `record 7`, `section 2` or `header`.
        place: String,
        /// A description of the damage.
        what: String,
    },
    /// Every record is intact, but the records or files contradict each other.
    #[error(
        "{} cannot be used: {what}; nothing was changed; {START_EMPTY}",
        .path.display()
    )]
    Contradiction {
        /// The file or folder that cannot be used.
        path: PathBuf,
        /// A description of the contradiction.
        what: String,
    },
    /// The leader lacks entries that this voter knows to be committed.
    #[error(
        "the cluster has lost acknowledged changes: the entries {first} to {last} in {} were committed, but the leader \
         does not have them. Another voter has lost the end of its log, because its disk ignores fsync or its folder is \
         an old copy. This folder may hold the only copy, and its entries are unchanged. To go on without them, move \
         the data folder away but keep the certificate, and start the node again. To get them back, save a backup from \
         this folder and restore it: see \"If a disk ignores fsync\" in docs/disks.md",
        .path.display()
    )]
    LostByCluster {
        /// The folder of the log.
        path: PathBuf,
        /// The index of the first lost entry.
        first: u64,
        /// The index of the last entry that is known to be committed.
        last: u64,
    },
    /// A snapshot that was received from the leader is incomplete or damaged.
    #[error("the received snapshot is refused at byte {offset} ({place}): {what}; the leader sends it again")]
    BadTransfer {
        /// The offset of the damaged piece in the snapshot, in bytes.
        offset: u64,
        /// The name of the damaged piece, such as `section 2`.
        place: String,
        /// A description of the damage.
        what: String,
    },
    /// The state is too large for the snapshot format.
    #[error("the state cannot be written as a snapshot: {0}")]
    TooLarge(String),
    /// A file was written in a format that this build does not know.
    #[error(
        "{} uses {what}, which this build of pando-node does not know; nothing was changed. Start the newer version \
         of pando-node that ran here. If no newer version ever ran here, the file is damaged",
        .path.display()
    )]
    NewerFormat {
        /// The file or folder in the newer format.
        path: PathBuf,
        /// A description of the format that was found, and of the newest known one.
        what: String,
    },
    /// The cluster uses a newer version of the state machine's rules than this build knows.
    #[error(
        "the state uses rules of version {found}, but this build only knows versions up to {known}; nothing was \
         changed. Start the newer version of pando-node that ran here"
    )]
    NewerRules {
        /// The version of the state machine's rules that the cluster uses.
        found: u32,
        /// The newest version that this build knows.
        known: u32,
    },
    /// Another process has this folder open.
    #[error("{} is in use by another node process: stop that one first, or give this one a folder of its own", .0.display())]
    InUse(PathBuf),
}

impl StorageError {
    /// Returns a function for `map_err` that wraps an error in [`StorageError::Io`].
    pub fn io(doing: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { doing, path, source }
    }
}

impl From<StorageError> for io::Error {
    fn from(error: StorageError) -> Self {
        let kind = match &error {
            StorageError::Io { source, .. } => source.kind(),
            StorageError::Damaged { .. }
            | StorageError::LostByCluster { .. }
            | StorageError::Contradiction { .. }
            | StorageError::BadTransfer { .. } => io::ErrorKind::InvalidData,
            StorageError::NewerFormat { .. } | StorageError::NewerRules { .. } => io::ErrorKind::Unsupported,
            StorageError::TooLarge(_) => io::ErrorKind::FileTooLarge,
            StorageError::InUse(_) => io::ErrorKind::WouldBlock,
        };
        Self::new(kind, error)
    }
}
