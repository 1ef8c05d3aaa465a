//! Records which node and cluster a data folder belongs to, and locks the folder.
//!
//! The file `node.id` is readable text with a checksum. The node writes and syncs it once, when it creates the folder:
//!
//! ```text
//!   pando node 1
//!   cluster shop
//!   node n1
//!   raft-id 1402…
//!   checksum 6b2f…
//! ```
//!
//! The number in the first line is the format version of the whole folder. It must be raised if an older build could
//! misread a file that has no version of its own. Later formats must keep the form of the first and the last line.
//!
//! The Raft id is chosen when the folder is created. A wiped folder gets a new id, because a voter that has forgotten
//! its votes and entries must not return under the old one. The folder may also hold certificates and other files.
#![expect(
    clippy::disallowed_methods,
    reason = "at the start of a node, and on the disk threads"
)]

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use pando_client::replace::FileReplacement;
use pando_node_host::disk::remedy;
use pando_protocol::ids::NodeName;

use super::error::{StorageError, unreadable};
use super::folder;
use crate::types::RaftId;

pub(super) const IDENTITY: &str = "node.id";
const UNFINISHED: &str = "node.id.tmp";
const FIRST_LINE: &str = "pando node 1";
const FORMAT_PREFIX: &str = "pando node ";
/// The format version of the data folder, as it appears in [`FIRST_LINE`].
const FORMAT: u32 = 1;
// The names of the Raft log and the snapshot in a data folder. If either exists, a node has run there before.
pub(super) const DATA_NAMES: [&str; 2] = ["log", "snapshot"];

/// The reason why this node cannot use a data folder.
#[derive(Debug, thiserror::Error)]
pub enum DataFolderError {
    /// The folder belongs to another node or cluster.
    #[error(
        "{} belongs to node {found_node} of cluster {found_cluster:?}, not to {node} of {cluster:?}: start {node} with a \
         folder of its own, or correct the name of the node or cluster",
        .folder.display()
    )]
    Foreign {
        /// The path of the data folder.
        folder: PathBuf,
        /// The name of the cluster in `node.id`.
        found_cluster: String,
        /// The name of the node in `node.id`.
        found_node: String,
        /// The configured cluster.
        cluster: String,
        /// The configured node.
        node: NodeName,
    },
    /// The folder is of a newer format.
    #[error(
        "{} uses format {found}, but this build of pando-node only knows formats up to {FORMAT}; nothing was changed. \
         Start the newer version of pando-node that ran here",
        .folder.display()
    )]
    Newer {
        /// The path of the data folder.
        folder: PathBuf,
        /// The format version in `node.id`.
        found: u32,
    },
    /// The file `node.id` is damaged.
    #[error("{} is damaged: {what}", .path.display())]
    Damaged {
        /// The path of `node.id`.
        path: PathBuf,
        /// A description of the damage.
        what: String,
    },
    /// There is a log or a snapshot, but no `node.id`.
    #[error(
        "{} holds {trace:?} but no {IDENTITY}: the data cannot be used without the id of the node that wrote it",
        .folder.display()
    )]
    Lost {
        /// The path of the data folder.
        folder: PathBuf,
        /// The name of the log or snapshot that was found.
        trace: &'static str,
    },
    /// Another process holds the folder.
    #[error("{} is in use by another node process: stop that one first, or give this one a folder of its own", .0.display())]
    InUse(PathBuf),
    /// The cluster name is empty, too long, or has a control character that would break its line in `node.id`.
    #[error("{0:?} is not a valid name for a cluster: use 1 to 63 characters without control characters")]
    BadClusterName(String),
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
}

impl DataFolderError {
    /// Describes the damage, if `node.id` is damaged or lost.
    pub fn damage(&self) -> Option<String> {
        match self {
            Self::Damaged { .. } | Self::Lost { .. } => Some(self.to_string()),
            Self::Io { doing, path, source } => unreadable(doing, path, source),
            _ => None,
        }
    }
}

/// The data folder of this node. It stays locked until this value is dropped.
#[derive(Debug)]
pub struct DataFolder {
    path: PathBuf,
    identity: FolderIdentity,
    lock: Mutex<File>,
}

impl DataFolder {
    /// Opens and locks the data folder of `node` in `cluster`. A new folder gets the Raft id that `draw` returns. That
    /// id must be random over all 64 bits, so that no id is ever used twice.
    ///
    /// After an error, no existing file has changed, but the folder may have been created.
    pub fn open(
        path: &Path,
        cluster: &str,
        node: &NodeName,
        draw: impl FnOnce() -> RaftId,
    ) -> Result<Self, DataFolderError> {
        if cluster.is_empty() || cluster.len() > 63 || cluster.chars().any(char::is_control) {
            return Err(DataFolderError::BadClusterName(cluster.to_owned()));
        }
        folder::make(path).map_err(failed("create", path))?;
        let file = path.join(IDENTITY);
        if !file.try_exists().map_err(failed("look for", &file))? {
            refuse_data_without_id(path)?;
            write_identity(
                path,
                &FolderIdentity {
                    cluster: cluster.into(),
                    node: node.to_string(),
                    raft_id: draw(),
                },
            )?;
        }
        let lock = lock(path, &file)?;
        let found = read_identity(&file)?;
        if found.cluster != cluster || found.node != node.as_str() {
            let FolderIdentity {
                cluster: found_cluster,
                node: found_node,
                ..
            } = found;
            let folder = path.to_owned();
            let cluster = cluster.to_owned();
            let node = node.clone();
            return Err(DataFolderError::Foreign {
                folder,
                found_cluster,
                found_node,
                cluster,
                node,
            });
        }
        Ok(Self {
            path: path.to_owned(),
            identity: found,
            lock: Mutex::new(lock),
        })
    }

    /// The path of the data folder.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The folder of the Raft log, for [`super::log::LogStore::open`].
    pub fn log(&self) -> PathBuf {
        self.path.join(DATA_NAMES[0])
    }

    /// This node's Raft id.
    pub fn raft_id(&self) -> RaftId {
        self.identity.raft_id
    }

    /// Checks that `node.id` still has the content with which the node has started. This blocks on the disk.
    pub fn check(&self) -> Result<(), StorageError> {
        let file = self.path.join(IDENTITY);
        match fs::read(&file) {
            Ok(bytes) if bytes == self.identity.text().as_bytes() => Ok(()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(StorageError::io("read", file)(error)),
            _ => Err(StorageError::replaced(&file)),
        }
    }

    /// Writes `node.id` again, and locks the new file. This blocks on the disk.
    pub fn repair(&self) -> Result<(), DataFolderError> {
        let mut held = self.lock.lock().unwrap_or_else(PoisonError::into_inner);
        write_identity(&self.path, &self.identity)?;
        *held = lock(&self.path, &self.path.join(IDENTITY))?;
        Ok(())
    }
}

/// The data folder of a node that does not run. No node can start on it until this is dropped.
#[derive(Debug)]
pub struct StoppedFolder {
    /// The name of the cluster that the folder belongs to.
    pub cluster: String,
    /// The name of the node that the folder belongs to.
    pub node: String,
    /// The Raft id of the node, or the damage for which it is unknown. The two names are placeholders in that case.
    pub raft_id: Result<RaftId, String>,
    _lock: Option<File>,
}

impl StoppedFolder {
    /// Locks the folder, and reads the names of its node and cluster. This changes no file.
    pub fn open(path: &Path) -> Result<Self, DataFolderError> {
        let file = path.join(IDENTITY);
        let lock = lock_if_present(path)?;
        let read = match lock {
            Some(_) => read_identity(&file),
            None => refuse_data_without_id(path).and_then(|()| read_identity(&file)),
        };
        match read {
            Ok(FolderIdentity { cluster, node, raft_id }) => Ok(Self {
                cluster,
                node,
                raft_id: Ok(raft_id),
                _lock: lock,
            }),
            Err(error) => Ok(Self {
                cluster: "unknown".into(),
                node: "this node".into(),
                raft_id: Err(error.damage().ok_or(error)?),
                _lock: lock,
            }),
        }
    }
}

/// Locks a data folder whose `node.id` may be damaged. Without that file, there is nothing to lock.
pub(super) fn lock_if_present(folder: &Path) -> Result<Option<File>, DataFolderError> {
    match lock(folder, &folder.join(IDENTITY)) {
        Err(DataFolderError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        locked => locked.map(Some),
    }
}

#[derive(Debug, PartialEq, Eq)]
struct FolderIdentity {
    cluster: String,
    node: String,
    raft_id: RaftId,
}

impl FolderIdentity {
    fn text(&self) -> String {
        let Self { cluster, node, raft_id } = self;
        let body = format!("{FIRST_LINE}\ncluster {cluster}\nnode {node}\nraft-id {raft_id}\n");
        format!("{body}checksum {:08x}\n", crc32c::crc32c(body.as_bytes()))
    }

    /// Parses the text of `node.id`. The error describes the damage.
    fn parse(text: &str) -> Result<Self, String> {
        let lines: Vec<&str> = text.lines().collect();
        let [FIRST_LINE, cluster, node, raft_id, _] = lines[..] else {
            return Err(format!("expected five lines, the first of them {FIRST_LINE:?}"));
        };
        let after = |line: &str, key: &str| {
            let rest = line.strip_prefix(key).and_then(|rest| rest.strip_prefix(' '));
            rest.map(str::to_owned)
                .ok_or_else(|| format!("a line does not begin with {key:?}"))
        };
        let raft_id = after(raft_id, "raft-id")?
            .parse()
            .map_err(|e| format!("its Raft id is not a number: {e}"))?;
        let identity = Self {
            cluster: after(cluster, "cluster")?,
            node: after(node, "node")?,
            raft_id,
        };
        // Verify the checksum by writing the parsed values out again and comparing the whole text. This detects a
        // change to any byte.
        if identity.text() == text {
            Ok(identity)
        } else {
            Err("it does not match its checksum".into())
        }
    }
}

fn failed<'a>(doing: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> DataFolderError + 'a {
    move |source| DataFolderError::Io {
        doing,
        path: path.to_owned(),
        source,
    }
}

fn refuse_data_without_id(folder: &Path) -> Result<(), DataFolderError> {
    for trace in DATA_NAMES {
        let path = folder.join(trace);
        if path.try_exists().map_err(failed("look for", &path))? {
            return Err(DataFolderError::Lost {
                folder: folder.to_owned(),
                trace,
            });
        }
    }
    Ok(())
}

fn write_identity(folder: &Path, identity: &FolderIdentity) -> Result<(), DataFolderError> {
    let path = folder.join(IDENTITY);
    let replacement = FileReplacement::of(&path).through(folder.join(UNFINISHED));
    replacement
        .write(identity.text().as_bytes())
        .map_err(failed("write", &path))
}

fn lock(folder: &Path, file: &Path) -> Result<File, DataFolderError> {
    let opened = OpenOptions::new().read(true).open(file).map_err(failed("open", file))?;
    match opened.try_lock() {
        Ok(()) => Ok(opened),
        Err(TryLockError::WouldBlock) => Err(DataFolderError::InUse(folder.to_owned())),
        Err(TryLockError::Error(source)) => Err(failed("lock", file)(source)),
    }
}

fn read_identity(path: &Path) -> Result<FolderIdentity, DataFolderError> {
    let bytes = fs::read(path).map_err(failed("read", path))?;
    let damaged = |what: String| DataFolderError::Damaged {
        path: path.to_owned(),
        what,
    };
    let text = String::from_utf8(bytes).map_err(|_| damaged("it is not text".into()))?;
    if let Some(found) = format(&text).filter(|found| *found > FORMAT) {
        return Err(DataFolderError::Newer {
            folder: path.parent().unwrap_or(path).to_owned(),
            found,
        });
    }
    FolderIdentity::parse(&text).map_err(damaged)
}

/// The format version in the first line, or `None` if the checksum in the last line does not match.
fn format(text: &str) -> Option<u32> {
    let (body, checksum) = text.trim_end_matches('\n').rsplit_once('\n')?;
    let is_whole =
        checksum.strip_prefix("checksum ")? == format!("{:08x}", crc32c::crc32c(format!("{body}\n").as_bytes()));
    let format = text.lines().next()?.strip_prefix(FORMAT_PREFIX)?.parse().ok();
    if is_whole { format } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_of_a_newer_format_is_refused_with_a_reason_and_left_unchanged() {
        let folder = tempfile::tempdir().unwrap();
        let body = "pando node 2\ncluster shop\nnode n1\nraft-id 77\nzone a\n";
        let text = format!("{body}checksum {:08x}\n", crc32c::crc32c(body.as_bytes()));
        fs::write(folder.path().join(IDENTITY), &text).unwrap();
        let refused = open(folder.path(), "shop", "n1").unwrap_err().to_string();
        assert!(
            refused.contains("uses format 2, but this build of pando-node only knows formats up to 1"),
            "{refused}"
        );
        assert!(
            refused.contains("nothing was changed. Start the newer version"),
            "{refused}"
        );
        assert_eq!(fs::read_to_string(folder.path().join(IDENTITY)).unwrap(), text);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    fn open(path: &Path, cluster: &str, node: &str) -> Result<DataFolder, DataFolderError> {
        DataFolder::open(path, cluster, &node.parse().unwrap(), || 77)
    }

    #[test]
    fn a_folder_keeps_the_id_it_was_made_with() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data/n1");
        let made = open(&path, "shop", "n1").unwrap();
        drop(made);
        let again = DataFolder::open(&path, "shop", &"n1".parse().unwrap(), || 78).unwrap();
        assert_eq!(again.raft_id(), 77);
    }

    #[test]
    fn a_folder_of_another_node_or_cluster_is_refused_by_name() {
        let folder = tempfile::tempdir().unwrap();
        drop(open(folder.path(), "shop", "n1").unwrap());
        for (cluster, node) in [("shop", "n2"), ("farm", "n1")] {
            let refused = open(folder.path(), cluster, node).unwrap_err().to_string();
            assert!(refused.contains("belongs to node n1 of cluster \"shop\""), "{refused}");
            assert!(refused.contains(&format!("not to {node} of {cluster:?}")), "{refused}");
        }
    }

    #[test]
    fn a_folder_in_use_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let _held = open(folder.path(), "shop", "n1").unwrap();
        assert!(matches!(
            open(folder.path(), "shop", "n1"),
            Err(DataFolderError::InUse(_))
        ));
    }

    #[test]
    fn a_log_or_snapshot_without_an_id_is_refused() {
        for trace in DATA_NAMES {
            let folder = tempfile::tempdir().unwrap();
            fs::create_dir(folder.path().join(trace)).unwrap();
            assert!(matches!(
                open(folder.path(), "shop", "n1"),
                Err(DataFolderError::Lost { .. })
            ));
        }
    }

    #[test]
    fn every_flipped_or_missing_byte_of_the_id_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        drop(open(folder.path(), "shop", "n1").unwrap());
        let path = folder.path().join(IDENTITY);
        let good = fs::read(&path).unwrap();
        let refused = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            matches!(open(folder.path(), "shop", "n1"), Err(DataFolderError::Damaged { .. }))
        };
        for at in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[at] ^= 1 << bit;
                assert!(refused(&bad), "bit {bit} of byte {at}");
            }
            assert!(refused(&good[..at]), "cut at {at}");
        }
    }

    #[test]
    fn a_folder_that_cannot_be_made_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        fs::write(&file, "").unwrap();
        let refused = open(&file.join("data"), "shop", "n1").unwrap_err();
        assert!(
            refused
                .to_string()
                .starts_with(&format!("cannot create {}", file.join("data").display())),
            "{refused}"
        );
    }
}
