//! Sends a backup to the cluster, one log entry at a time.

use std::path::Path;
use std::time::Duration;

use pando_client::backup::restore::{RestoreRequest, VerifiedBackup};
use pando_protocol::files::FileCall;
use pando_protocol::message::Freshness;
use tokio::time::Instant;

use super::unusable;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output;
use crate::terminal::ProgressLine;
use crate::waiting::{self, WaitFlags, WaitProgress};

/// Once a restore has begun, each step waits this long for a leader, so that a slow election does not waste the work.
const STEP_LIMIT: Duration = Duration::from_secs(60);

/// Restores the backup in `path`. The cluster stays as it is unless every step succeeds.
pub async fn restore(connection: &Connection, path: &Path, backup: &mut VerifiedBackup) -> Result<(), Failure> {
    let mut progress = ProgressLine::new();
    while let Some(request) = backup.next_request().map_err(|error| unusable(path, error))? {
        progress.show(&format!("restoring: {} %", backup.percent()));
        match request {
            RestoreRequest::Step(begin) if backup.percent() == 0 => _ = connection.change(begin).await?,
            RestoreRequest::Step(step) => connection.change_patiently(step, STEP_LIMIT).await?,
            RestoreRequest::File(file) => store(connection, file).await?,
        }
    }
    Ok(())
}

/// Waits until all trees are whole, and says so.
pub async fn until_whole(connection: &Connection, flags: WaitFlags) -> Result<(), Failure> {
    let wait = flags.begin(connection);
    connection.let_reads_wait_for_leader();
    let roots = connection.roots(Freshness::Linearizable).await?.confirmed()?;
    let trees = Vec::from_iter(roots.into_iter().map(|row| row.path));
    output::emit(&waiting::until_all_whole(connection, &trees, wait.begun, wait.limit.time()).await?)
}

async fn store(connection: &Connection, file: FileCall) -> Result<(), Failure> {
    let attempt = async || {
        connection
            .file_call(file.clone())
            .await
            .map(|_| WaitProgress::There(()))
    };
    waiting::until("the voters to store a file", Instant::now(), STEP_LIMIT, attempt).await
}
