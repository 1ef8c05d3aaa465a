//! Defines the files that a spec gives to its children, and the requests that move their content. See `docs/files.md`.
//!
//! A spec holds only names, modes and checksums. The content never enters the Raft log.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use crate::types::checksum::Checksum;
use crate::types::ids::{NodeName, Path};
use crate::types::left_data::VolumeQuestion;
pub use crate::types::spec::files::{ChildFile, MAX_CHILD_FILES, MAX_TREE_FILES};
use crate::types::spec::{Label, ProcessSpec};

/// The largest file that a client can send. It fits into one frame.
pub const MAX_SENT_FILE: usize = 2 << 20;
/// The most bytes in all files of one spec that are uploaded one by one, which the client holds in memory. Further
/// files are packed into archives and uploaded in pieces.
pub const MAX_SENT_BYTES: usize = 32 << 20;

/// A client's request about the files of a spec. Each request is safe to retry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileCall {
    /// Asks which of these files have to be sent: [`FileReply::Missing`].
    Missing(BTreeSet<Checksum>),
    /// Stores a file on a majority of the voters: [`FileReply::Stored`].
    Store(Bytes),
    /// Reads a stored file: [`FileReply::Content`].
    Fetch(Checksum),
    /// Asks the nodes that run a child to download a file before the child's new spec is applied. The answer is
    /// [`FileReply::Downloading`].
    Download {
        /// The child or pool.
        child: Path,
        /// The labels that a node must have to run the child under its new spec. If none of the child's current nodes
        /// has them, the download is tried on one other node that has them.
        require: BTreeSet<Label>,
        /// The file to download.
        file: ChildFile,
    },
    /// Asks the nodes that run a child to download and unpack all files, archives and the image of its new spec, before
    /// that spec is applied. The answer is [`FileReply::Downloading`].
    Prepare {
        /// The child or pool.
        child: Path,
        /// The next spec of the child.
        spec: Arc<ProcessSpec>,
    },
    /// Asks a node about the volumes of a child: [`FileReply::UnusedVolumes`].
    UnusedVolumes(NodeName, Box<VolumeQuestion>),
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
    /// These nodes are still downloading. The client repeats its request until the list is empty.
    Downloading(Vec<NodeName>),
    /// The paths in the container whose data the next spec does not use.
    UnusedVolumes(Vec<String>),
}

impl FileCall {
    /// Builds the requests that make nodes download a child's files before its spec is applied, so that a failure shows
    /// early. Each request comes with a description for the user, such as the file name.
    pub fn ahead_of(child: &Path, process: &ProcessSpec) -> Vec<(String, Self)> {
        if process.must_be_prepared() {
            let call = Self::Prepare {
                child: child.clone(),
                spec: Arc::new(process.clone()),
            };
            return vec![(format!("the program of {child}"), call)];
        }
        let download = |file: &ChildFile| {
            let child = child.clone();
            let require = process.place.require.clone();
            (
                format!("{:?}", file.to),
                Self::Download {
                    child,
                    require,
                    file: file.clone(),
                },
            )
        };
        process
            .files
            .iter()
            .filter(|file| file.url.is_some())
            .map(download)
            .collect()
    }
}
