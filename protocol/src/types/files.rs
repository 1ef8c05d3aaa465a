//! The files that a spec gives to its children, and the requests that move their content. See `docs/files.md`.
//!
//! A spec holds only names, modes and checksums. The content never enters the Raft log.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use crate::types::checksum::Checksum;
use crate::types::ids::{NodeName, Path};
pub use crate::types::spec::files::{ChildFile, MAX_CHILD_FILES, MAX_TREE_FILES};
use crate::types::spec::{Label, ProcessSpec};

/// The largest file that a client can send. It fits into one frame.
pub const MAX_SENT_FILE: usize = 2 << 20;
/// The most bytes in the small files of one spec, which the client holds in memory. Further files become packages.
pub const MAX_SENT_BYTES: usize = 32 << 20;

/// A client's request about files. Each may be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileCall {
    /// Asks which of these files have to be sent: [`FileReply::Missing`].
    Missing(BTreeSet<Checksum>),
    /// Stores a file on a majority of the voters: [`FileReply::Stored`].
    Store(Bytes),
    /// Reads a stored file: [`FileReply::Content`].
    Fetch(Checksum),
    /// Has the nodes that run a child download a file of its next spec: [`FileReply::Downloading`].
    Download {
        /// The child or pool.
        child: Path,
        /// The labels that the next spec requires. If the child runs on no such node, one such node tries the download.
        require: BTreeSet<Label>,
        /// The file to download.
        file: ChildFile,
    },
    /// Works like [`Self::Download`] for all files, packages and the image of a process. The nodes also unpack them.
    Prepare {
        /// The child or pool.
        child: Path,
        /// The next spec of the child.
        spec: Arc<ProcessSpec>,
    },
}

/// The answer to a [`FileCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileReply {
    /// No majority of the voters is known to have these files.
    Missing(BTreeSet<Checksum>),
    /// A majority of the voters has this file on disk.
    Stored(Checksum),
    /// The content of the file.
    Content(Bytes),
    /// These nodes have not finished yet. The client asks again until none is left.
    Downloading(Vec<NodeName>),
}

impl FileCall {
    /// The calls that let the nodes try the files of a child before its spec is applied, each with a name for messages.
    pub fn ahead_of(child: &Path, process: &ProcessSpec) -> Vec<(String, Self)> {
        if process.must_be_prepared() {
            let call = Self::Prepare { child: child.clone(), spec: Arc::new(process.clone()) };
            return vec![(format!("the program of {child}"), call)];
        }
        let download = |file: &ChildFile| {
            let child = child.clone();
            let require = process.place.require.clone();
            (format!("{:?}", file.to), Self::Download { child, require, file: file.clone() })
        };
        process.files.iter().filter(|file| file.url.is_some()).map(download).collect()
    }
}
