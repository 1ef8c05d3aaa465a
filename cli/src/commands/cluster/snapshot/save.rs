//! Streams a backup from a voter into a file.

use std::path::Path;
use std::time::Duration;

use anyhow::anyhow;
use pando_protocol::backup::BackupRecord;
use pando_protocol::backup::writer::BackupWriter;
use pando_protocol::client::ClientError;
use pando_protocol::message::{Call, Freshness, Item};
use tokio::signal::unix::{SignalKind, signal};

use crate::connection::Connection;
use crate::exit::{Code, Failure};
use crate::stderr;

/// Backups run unattended, so a busy voter or an election must not make one fail.
const ATTEMPTS: u32 = 3;
const PAUSE: Duration = Duration::from_secs(1);

/// Saves a backup. If that fails or is interrupted, no file is created or changed.
pub async fn save(connection: &Connection, path: &Path, is_stale: bool) -> Result<(), Failure> {
    if path == Path::new("-") {
        return Err(Failure::usage(anyhow!("a backup cannot go to standard output: name a file")));
    }
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::failed)?;
    let saved = tokio::select! {
        saved = save_with_retries(connection, path, is_stale) => saved,
        _ = tokio::signal::ctrl_c() => Err(Failure::failed(anyhow!("the command was interrupted"))),
        _ = terminate.recv() => Err(Failure::failed(anyhow!("the command was terminated"))),
    };
    saved.map_err(|failure| failure.context(format!("cannot save {}", path.display())))
}

async fn save_with_retries(connection: &Connection, path: &Path, is_stale: bool) -> Result<(), Failure> {
    for _ in 1..ATTEMPTS {
        match save_once(connection, path, is_stale).await {
            Err(failure) if failure.code == Some(Code::Unreached) => tokio::time::sleep(PAUSE).await,
            outcome => return outcome,
        }
        // This read moves the connection on if its node is cut off from the leader.
        _ = connection.cluster(Freshness::Linearizable).await;
    }
    save_once(connection, path, is_stale).await
}

async fn save_once(connection: &Connection, path: &Path, is_stale: bool) -> Result<(), Failure> {
    let mut writer = BackupWriter::create(path).map_err(Failure::usage)?;
    let mut items = connection.stream(if is_stale { Call::StaleBackup } else { Call::Backup }).await?;
    loop {
        let item = match items.next().await {
            Err(ClientError::Protocol { endpoint, .. }) if is_stale => {
                return Err(Failure::failed(anyhow!(
                    "the node at {endpoint} is too old for --stale: stop it, and run `pando-node backup` of this version on its \
                     data folder"
                )));
            }
            item => item?,
        };
        match item {
            Some(Item::Backup(BackupRecord::End)) => return writer.finish().map_err(Failure::failed),
            Some(Item::Backup(record)) => writer.add(&record).map_err(Failure::failed)?,
            Some(Item::Note(note)) => stderr::say(note),
            _ => return Err(Failure::unreached(anyhow!("the node stopped before the end of the backup: try again"))),
        }
    }
}
