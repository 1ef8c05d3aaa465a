//! Verifies a backup file, and turns it into the requests that restore it.

use std::fs::File;
use std::io::{self, Seek};

use super::file::{BackupReader, damaged};
use pando_protocol::backup::{BackupRecord, BackupSummary, RestoreAction, RestoreStep, TreeStep};
use pando_protocol::files::FileCall;
use pando_protocol::human;
use pando_protocol::ids::TreeName;
use pando_protocol::message::Change;

/// A backup that has been read to its end and is intact.
pub struct VerifiedBackup {
    /// The summary of the backup.
    pub summary: BackupSummary,
    pieces: u64,
    fingerprint: u64,
    /// The reader for the second pass over the verified file, which turns its records into restore requests. It is
    /// `None` after the last request.
    reader: Option<BackupReader<File>>,
    sent: u64,
    /// The only tree that is restored.
    tree: Option<TreeName>,
}

/// The next request that a client has to send for a restore.
#[derive(Debug)]
pub enum RestoreRequest {
    /// A step of the restore.
    Step(Change),
    /// A file that the voters must store.
    File(FileCall),
}

impl VerifiedBackup {
    /// Reads and verifies the whole file. Fails if the file is damaged, too new, or not a backup.
    pub fn read(mut file: File) -> io::Result<Self> {
        file.rewind()?;
        let mut reader = BackupReader::open(&file)?;
        let Some(BackupRecord::Summary(summary)) = reader.next_record()? else {
            return Err(damaged("its summary is missing"));
        };
        let mut pieces = 0;
        while let Some(record) = reader.next_record()? {
            pieces += u64::from(matches!(record, BackupRecord::State(_)));
        }
        let fingerprint = reader.fingerprint();
        file.rewind()?;
        Ok(Self {
            summary,
            pieces,
            fingerprint,
            reader: Some(BackupReader::open(file)?),
            sent: 0,
            tree: None,
        })
    }

    /// Limits the restore to one tree of the backup. The cluster must not already have a tree with that name.
    pub fn only(self, tree: TreeName) -> Self {
        Self {
            tree: Some(tree),
            ..self
        }
    }

    /// The next request. The restore takes effect with the last one. Fails if the file has changed since it was
    /// verified.
    pub fn next_request(&mut self) -> io::Result<Option<RestoreRequest>> {
        let Some(reader) = &mut self.reader else {
            return Ok(None);
        };
        let action = match reader.next_record()? {
            Some(BackupRecord::Summary(summary)) => RestoreAction::Begin(summary),
            Some(BackupRecord::State(piece)) => {
                self.sent += 1;
                RestoreAction::Add {
                    after: self.sent - 1,
                    piece,
                }
            }
            Some(BackupRecord::File(content)) => return Ok(Some(RestoreRequest::File(FileCall::Store(content)))),
            Some(BackupRecord::End) | None if reader.fingerprint() != self.fingerprint => {
                return Err(io::Error::other("it was replaced during the restore: try again"));
            }
            Some(BackupRecord::End) | None => {
                self.reader = None;
                RestoreAction::Finish {
                    pieces: self.sent,
                    age_seconds: self.age_seconds(),
                }
            }
        };
        Ok(Some(RestoreRequest::Step(Change::Restore(Box::new(self.step(action))))))
    }

    fn step(&self, action: RestoreAction) -> RestoreStep {
        let Some(tree) = &self.tree else {
            return RestoreStep {
                backup: self.fingerprint,
                action,
            };
        };
        let step = match action {
            RestoreAction::Begin(summary) => TreeStep::Begin {
                rules: summary.rules,
                age_seconds: self.age_seconds(),
            },
            RestoreAction::Add { after, piece } => TreeStep::Add { after, piece },
            RestoreAction::Finish { pieces, .. } => TreeStep::Finish { pieces },
            RestoreAction::Tree(_, step) => step,
        };
        // Mix the tree's name into the id of the restore. The cluster can then tell apart the data of two trees that
        // are restored from the same backup.
        let backup = tree
            .as_str()
            .bytes()
            .fold(self.fingerprint, |id, byte| id.wrapping_mul(131) ^ u64::from(byte));
        RestoreStep {
            backup,
            action: RestoreAction::Tree(tree.clone(), step),
        }
    }

    fn age_seconds(&self) -> u32 {
        u32::try_from(human::now().saturating_sub(self.summary.saved_at) / 1000).unwrap_or(u32::MAX)
    }

    /// The percentage of the backup's cluster state that [`Self::next_request`] has returned so far. It is rounded up.
    pub fn percent(&self) -> u64 {
        (self.sent * 100).div_ceil(self.pieces.max(1))
    }
}
