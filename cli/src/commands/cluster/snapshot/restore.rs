//! Sends a backup to the cluster, one log entry at a time.

use std::path::Path;
use std::time::Duration;

use anyhow::anyhow;
use pando_protocol::backup::{BackupRecord, RestoreAction, RestoreStep};
use pando_protocol::files::FileCall;
use pando_protocol::message::Change;
use tokio::time::Instant;

use super::file::BackupReader;
use super::{VerifiedBackup, unusable};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::human;
use crate::terminal::ProgressLine;
use crate::waiting::{self, WaitProgress};

/// Once a restore has begun, each step waits this long for a leader, so that a slow election does not waste the work.
const STEP_LIMIT: Duration = Duration::from_secs(60);

/// Restores the backup in `path`. The cluster stays empty unless every step succeeds.
pub async fn restore(connection: &Connection, path: &Path, backup: &VerifiedBackup) -> Result<(), Failure> {
    let step = |action| Change::Restore(Box::new(RestoreStep { backup: backup.fingerprint, action }));
    let mut reader = BackupReader::open(path).map_err(|error| unusable(path, error))?;
    connection.change(step(RestoreAction::Begin(backup.summary.clone()))).await?;
    let (mut pieces, mut progress) = (0, ProgressLine::new());
    while let Some(record) = reader.next_record().map_err(|error| unusable(path, error))? {
        progress.show(&format!("restoring: {} %", pieces * 100 / backup.pieces.max(1)));
        let sent = match record {
            BackupRecord::State(piece) => {
                let add = step(RestoreAction::Add { after: pieces, piece });
                pieces += 1;
                connection.change_patiently(add, STEP_LIMIT).await
            }
            BackupRecord::File(content) => store(connection, FileCall::Store(content)).await,
            BackupRecord::Summary(_) | BackupRecord::End => Ok(()),
        };
        sent.map_err(|failure| failure.context("the restore stopped before it took effect"))?;
    }
    if reader.fingerprint() != backup.fingerprint {
        return Err(unusable(path, anyhow!("it was replaced during the restore: run the command again")));
    }
    let age_seconds = u32::try_from(human::now().saturating_sub(backup.summary.saved_at) / 1000).unwrap_or(u32::MAX);
    connection.change_patiently(step(RestoreAction::Finish { pieces, age_seconds }), STEP_LIMIT).await
}

async fn store(connection: &Connection, file: FileCall) -> Result<(), Failure> {
    let attempt = async || connection.file_call(file.clone()).await.map(|_| WaitProgress::There(()));
    waiting::until("the voters to store a file", Instant::now(), STEP_LIMIT, attempt).await
}
