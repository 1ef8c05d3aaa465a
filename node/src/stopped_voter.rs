//! Reads the state from the data folder of a stopped voter, and changes none of its files.
#![allow(clippy::disallowed_methods, reason = "no node runs")]

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result, bail};
use pando_node_consensus::storage::StorageError;
use pando_node_consensus::storage::identity::StoppedFolder;
use pando_node_consensus::storage::last_entry::LastEntry;
use pando_node_consensus::storage::log::{Expectation, LogOptions, LogStore};
use pando_node_consensus::storage::snapshot::SnapshotStore;
use pando_node_consensus::survivor::{EmptyLog, SurvivingState};
use pando_node_consensus::types::LogId;
use pando_supervision::Cluster;

/// What the folder of a stopped voter still holds.
pub struct StoppedVoter {
    pub state: SurvivingState,
    /// A description of each damaged file.
    pub damage: Vec<String>,
    /// Whether the damage has cost no entry.
    pub is_complete: bool,
}

/// Whether a voter or a learner has used this data folder.
pub fn has_voted(data: &Path) -> bool {
    data.join("log").is_dir()
        || data.join("snapshot").exists()
        || LastEntry::load(data, None).is_ok_and(|stored| stored.entry.is_some())
}

/// Reads the state from `data`, up to the first damage that the snapshot does not cover. Opening a log or a snapshot
/// repairs what a crash has left, so this works on a temporary copy in the folder `room`.
pub async fn read_state(folder: &StoppedFolder, data: &Path, room: &Path) -> Result<StoppedVoter> {
    let scratch = tempfile::Builder::new()
        .prefix(".pando-log-")
        .permissions(PermissionsExt::from_mode(0o700))
        .tempdir_in(room)?;
    let mut copy = TemporaryCopy {
        data,
        scratch: scratch.path(),
        damage: Vec::from_iter(folder.raft_id.clone().err()),
    };
    let stored = LastEntry::load(data, folder.raft_id.clone().ok())?;
    match copy.read(&folder.node, stored).await {
        Ok((state, is_complete)) => Ok(StoppedVoter {
            state,
            damage: copy.damage,
            is_complete,
        }),
        Err(error) if error.is::<EmptyLog>() && !copy.damage.is_empty() => {
            bail!(
                "no state is left in this folder, so use another voter or an earlier backup: {}",
                copy.damage.join("; ")
            )
        }
        Err(error) => Err(error).with_context(|| format!("cannot read the temporary copy of {}", data.display())),
    }
}

struct TemporaryCopy<'a> {
    data: &'a Path,
    scratch: &'a Path,
    damage: Vec<String>,
}

impl TemporaryCopy<'_> {
    /// Returns the state, and whether it has the whole log.
    async fn read(&mut self, node: &str, stored: LastEntry) -> Result<(SurvivingState, bool)> {
        let folder = self.scratch.join("log");
        fs::create_dir(&folder)?;
        self.copy_log(&folder)?;
        let (applied, cluster) = self.read_snapshot()?;
        let snapshot = applied.as_ref().map(Into::into);
        match LogStore::open_expecting(
            &folder,
            &LogOptions::default(),
            &Expectation {
                snapshot,
                stored,
                may_begin_anew: true,
            },
        ) {
            Ok((log, covered)) => {
                if let Some(covered) = covered {
                    self.note(&format!("{covered}; the snapshot covers that part"));
                }
                Ok((SurvivingState::of(node, cluster, applied, log).await?, true))
            }
            Err(error) => {
                self.tolerate(error)?;
                let log = LogStore::open_remains(&folder, snapshot)?;
                let mut state = SurvivingState::of(node, cluster, applied, log).await?;
                state.note_lost_end(stored.entry.map(|id| id.index));
                Ok((state, false))
            }
        }
    }

    /// Copies each file up to its first unreadable byte.
    fn copy_log(&mut self, target: &Path) -> Result<()> {
        let entries = match fs::read_dir(self.data.join("log")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let mut bytes = Vec::new();
            if let Err(error) = fs::File::open(entry.path()).and_then(|mut file| file.read_to_end(&mut bytes)) {
                self.tolerate(StorageError::io("read", entry.path())(error))?;
            }
            fs::write(target.join(entry.file_name()), bytes)?;
        }
        Ok(())
    }

    /// A damaged snapshot counts as missing, because the log may still begin with its first entry.
    fn read_snapshot(&mut self) -> Result<(Option<LogId>, Cluster)> {
        // The snapshot is only read. If there is none, the link leads nowhere and counts as missing.
        std::os::unix::fs::symlink(
            std::path::absolute(self.data.join("snapshot"))?,
            self.scratch.join("snapshot"),
        )?;
        let read =
            SnapshotStore::open(self.scratch).and_then(|store| store.current().map(|one| one.read()).transpose());
        match read {
            Ok(Some((header, cluster))) => return Ok((header.applied, cluster)),
            Ok(None) => {}
            Err(error) => self.tolerate(error)?,
        }
        Ok((None, Cluster::default()))
    }

    /// Notes damage, and passes any other error on.
    fn tolerate(&mut self, error: StorageError) -> Result<(), StorageError> {
        self.note(&error.damage().ok_or(error)?);
        Ok(())
    }

    /// The note names the original file instead of its copy.
    fn note(&mut self, damage: &str) {
        self.damage
            .push(damage.replace(&*self.scratch.to_string_lossy(), &self.data.to_string_lossy()));
    }
}
