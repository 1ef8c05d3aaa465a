//! The files that a spec gives to its children, and the requests that move their content. See `docs/files.md`.
//!
//! A spec holds only names, modes and checksums. The content never enters the Raft log.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::types::ids::{NodeName, Path};
use crate::types::spec::{Label, ProcessSpec};

/// The largest file that a client can send. It fits into one frame.
pub const MAX_SENT_FILE: usize = 2 << 20;
/// The most bytes in the small files of one spec, which the client holds in memory. Further files become packages.
pub const MAX_SENT_BYTES: usize = 32 << 20;
/// The most files in one tree. Their names and checksums must fit into one log entry with the spec.
pub const MAX_TREE_FILES: usize = 4_096;
/// The most files of one child. Its node gets the list, and checks each file, at every start.
pub const MAX_CHILD_FILES: usize = 256;

/// A file that is copied into a child's own folder before the child starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildFile {
    /// Its path below that folder.
    pub to: String,
    /// The checksum of its content.
    pub checksum: Checksum,
    /// Its permission bits.
    pub mode: u32,
    /// The URL from which nodes download it. If this is `None`, the voters store it.
    pub url: Option<String>,
}

/// The SHA-256 of a file. As text it has 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Checksum(pub [u8; 32]);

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
        /// The file.
        file: ChildFile,
    },
    /// Works like [`Self::Download`] for all files, packages and the image of a process. The nodes also unpack them.
    Prepare {
        /// The child or pool.
        child: Path,
        /// Its next spec.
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

#[cfg(any(feature = "client", feature = "spec-files"))]
impl Checksum {
    /// The checksum of this content.
    pub fn of(content: &[u8]) -> Self {
        ring::digest::digest(&ring::digest::SHA256, content).into()
    }
}

#[cfg(any(feature = "client", feature = "spec-files"))]
impl From<ring::digest::Digest> for Checksum {
    fn from(sha256: ring::digest::Digest) -> Self {
        Self(std::array::from_fn(|index| sha256.as_ref()[index]))
    }
}

impl FromStr for Checksum {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits = text.trim().trim_start_matches("sha256:").chars();
        let digits: Option<Vec<u8>> = digits.map(|digit| digit.to_digit(16).map(|value| value as u8)).collect();
        let digits = digits.filter(|digits| digits.len() == 64);
        let digits = digits.ok_or("expected 64 hexadecimal digits, as `sha256sum FILE` prints them")?;
        Ok(Self(std::array::from_fn(|index| digits[2 * index] << 4 | digits[2 * index + 1])))
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FileCall {
    /// The calls that let the nodes try the files of a child before its spec is applied, each with a name for messages.
    pub fn ahead_of(child: &Path, process: &ProcessSpec) -> Vec<(String, Self)> {
        if process.must_be_prepared() {
            let call = Self::Prepare { child: child.clone(), spec: Arc::new(process.clone()) };
            return vec![(format!("the program of {child}"), call)];
        }
        let download = |file: &ChildFile| {
            let (child, require) = (child.clone(), process.place.require.clone());
            (format!("{:?}", file.to), Self::Download { child, require, file: file.clone() })
        };
        process.files.iter().filter(|file| file.url.is_some()).map(download).collect()
    }
}
