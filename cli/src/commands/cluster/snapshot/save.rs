//! Streams a backup from a voter into a file or to standard output.

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::anyhow;
use pando_client::backup::file::BackupEncoder;
use pando_client::backup::writer::BackupWriter;
use pando_protocol::backup::{BackupRecord, BackupSummary};
use pando_protocol::message::{Call, Freshness, Item};
use tokio::signal::unix::{SignalKind, signal};

use super::is_standard_stream;
use crate::connection::Connection;
use crate::exit::{Code, Failure};
use crate::stderr;

/// Backups run unattended, so a busy voter or an election must not make one fail.
const ATTEMPTS: u32 = 3;
const PAUSE: Duration = Duration::from_secs(1);

/// Saves a backup. If that fails or is interrupted, no file is created or changed. What has gone to standard output by
/// then lacks its checksum, so nobody can restore it.
pub async fn save(connection: &Connection, path: &Path, is_stale: bool) -> Result<BackupSummary, Failure> {
    if is_standard_stream(path) && io::stdout().is_terminal() {
        return Err(Failure::usage(anyhow!(
            "a backup is binary, and standard output is a terminal: redirect it, or name a file"
        )));
    }
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::failed)?;
    let saved = tokio::select! {
        saved = save_with_retries(connection, path, is_stale) => saved,
        _ = tokio::signal::ctrl_c() => Err(Failure::failed(anyhow!("the command was interrupted"))),
        _ = terminate.recv() => Err(Failure::failed(anyhow!("the command was terminated"))),
    };
    saved.map_err(|failure| failure.context(format!("cannot save {}", path.display())))
}

async fn save_with_retries(connection: &Connection, path: &Path, is_stale: bool) -> Result<BackupSummary, Failure> {
    let mut has_written = false;
    for _ in 1..ATTEMPTS {
        match save_once(connection, path, is_stale, &mut has_written).await {
            // Standard output cannot begin again.
            Err(failure) if failure.code == Some(Code::Unreached) && !has_written => tokio::time::sleep(PAUSE).await,
            outcome => return outcome,
        }
        // This read moves the connection on if its node is cut off from the leader.
        _ = connection.cluster(Freshness::Linearizable).await;
    }
    save_once(connection, path, is_stale, &mut has_written).await
}

async fn save_once(
    connection: &Connection,
    path: &Path,
    is_stale: bool,
    has_written: &mut bool,
) -> Result<BackupSummary, Failure> {
    let mut file = (!is_standard_stream(path))
        .then(|| BackupWriter::create(path))
        .transpose()
        .map_err(Failure::usage)?;
    let mut encoder = BackupEncoder::default();
    let mut summary = BackupSummary::default();
    let mut items = connection
        .stream(if is_stale { Call::StaleBackup } else { Call::Backup })
        .await?;
    loop {
        let record = match items.next().await? {
            Some(Item::Backup(record)) => record,
            Some(Item::Note(note)) => {
                stderr::eprint_message(note);
                continue;
            }
            _ => {
                return Err(Failure::unreached(anyhow!(
                    "the node stopped before the end of the backup: try again"
                )));
            }
        };
        match &mut file {
            Some(_) if record == BackupRecord::End => {}
            Some(file) => file.add(&record).map_err(Failure::failed)?,
            None => {
                *has_written = true;
                let bytes = encoder.encode(&record).map_err(Failure::failed)?;
                // The runtime must keep the connection alive while a slow pipe blocks.
                let write = move || io::stdout().write_all(&bytes).and_then(|()| io::stdout().flush());
                tokio::task::spawn_blocking(write)
                    .await
                    .map_err(Failure::failed)?
                    .map_err(Failure::failed)?;
            }
        }
        match record {
            BackupRecord::Summary(own) => summary = own,
            BackupRecord::End => {
                return file
                    .map_or(Ok(()), BackupWriter::finish)
                    .map(|()| summary)
                    .map_err(Failure::failed);
            }
            BackupRecord::State(_) | BackupRecord::File(_) => {}
        }
    }
}
