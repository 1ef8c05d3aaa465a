//! What can go wrong on disk.

use std::io;
use std::path::PathBuf;

use pando_node_host::disk::remedy;

/// What to do about a data folder that cannot be used. Which copy of it is the newest nobody can tell, and an older one would
/// have forgotten what it promised.
pub(super) const START_EMPTY: &str = "move the data folder away but keep the certificate, and start the node again under the same name and address. \
     The node starts empty, and the leader adds it again if a majority of the voters is up; never restore an older \
     copy of a voter while the other voters keep running (if this is the only voter, restore its newest copy)";

/// Why the log or a snapshot cannot be used. Whoever meets it stops the node: nothing here is tried again.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The operating system refused.
    #[error("cannot {doing} {}: {}, then start the node again", .path.display(), remedy(.source))]
    Io {
        /// What was tried, as a verb.
        doing: &'static str,
        /// On which file or folder.
        path: PathBuf,
        /// What the operating system said.
        source: io::Error,
    },
    /// The bytes on disk are not those that were written.
    #[error(
        "{} is damaged at byte {offset} ({place}): {what}; nothing was changed; {START_EMPTY}",
        .path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Where the damaged piece begins, in bytes from the beginning of the file.
        offset: u64,
        /// Which piece that is: `record 7`, `section 2`, `header`.
        place: String,
        /// What does not fit.
        what: String,
    },
    /// Every record is whole, but they contradict each other or the log.
    #[error(
        "{} cannot be used: {what}; nothing was changed; {START_EMPTY}",
        .path.display()
    )]
    Contradiction {
        /// The file or folder.
        path: PathBuf,
        /// What does not fit.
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
    /// A snapshot came over the network and is not whole.
    #[error("the received snapshot is refused at byte {offset} ({place}): {what}; the leader sends it again")]
    BadTransfer {
        /// Where, in bytes from the beginning of the snapshot.
        offset: u64,
        /// Which piece that is.
        place: String,
        /// What does not fit.
        what: String,
    },
    /// The state is larger than the format holds.
    #[error("the state cannot be written as a snapshot: {0}")]
    TooLarge(String),
    /// It was written in a format that this build does not know.
    #[error(
        "{} uses {what}, which this build of pando-node does not know; nothing was changed. Start the newer version \
         of pando-node that ran here. If no newer version ever ran here, the file is damaged",
        .path.display()
    )]
    NewerFormat {
        /// The file or folder.
        path: PathBuf,
        /// Which format, and which one is known.
        what: String,
    },
    /// The state is under rules that this build does not know.
    #[error(
        "the state uses rules of version {found}, but this build only knows versions up to {known}; nothing was \
         changed. Start the newer version of pando-node that ran here"
    )]
    NewerRules {
        /// The version that the state is under.
        found: u32,
        /// The newest version that this build knows.
        known: u32,
    },
    /// The folder is in use.
    #[error("{} is in use by another node process: stop that one first, or give this one a folder of its own", .0.display())]
    InUse(PathBuf),
}

impl StorageError {
    /// An [`StorageError::Io`] for `map_err`.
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
