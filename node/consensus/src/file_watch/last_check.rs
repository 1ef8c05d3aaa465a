//! Repairs the files of a voter that stops, if no leader could heal it at its next start.

use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::BoxFuture;
use openraft::storage::RaftLogStorage;
use pando_node_host::disk::room;
use pando_node_host::threads::DiskThreads;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{COMMIT_LIMIT, FileWatch};
use crate::troubles::TroubleKind;

/// While a deleted snapshot is put back, its only copy is in memory. So that may outlast the limit of the other repairs.
const PUT_BACK_LIMIT: Duration = Duration::from_secs(25);

impl FileWatch {
    /// Checks and repairs the files for the last time. This fails if it leaves known damage after `limit`. It does nothing
    /// if the cluster has three or more voters.
    pub fn ensure_restartable(&self, limit: Duration) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let voters = self.published.borrow().membership.membership().voter_ids().count();
            if !matches!(voters, 1 | 2) {
                return Ok(());
            }
            let deadline = Instant::now() + limit;
            self.snapshots.allow_to_fill_disk();
            if voters == 1 {
                _ = timeout_at(deadline, self.close_lost_log()).await;
            }
            // Some file systems free the space of a deleted file only after a while.
            while self.ensure_intact(deadline - Instant::now()).await.is_err() {
                if Instant::now() + room::RETRY_EVERY >= deadline {
                    let why = self.troubles.message_of(TroubleKind::VoterDamaged).unwrap_or_default();
                    bail!(
                        "this node has stopped with damaged files, because {why}: give its disk room or repair it, and if \
                         the node then refuses to start, save what is left with `pando-node backup`"
                    );
                }
                self.put_back_snapshot(deadline).await;
                sleep(room::RETRY_EVERY).await;
            }
            Ok(())
        })
    }

    /// A deleted snapshot fits into its own space, also if the state has grown since. No other write may take that space.
    async fn put_back_snapshot(&self, deadline: Instant) {
        let Ok(_no_repair) = timeout_at(deadline, self.report.lock()).await else {
            return;
        };
        let log = self.log.clone();
        let snapshots = self.snapshots.clone();
        let put_back = move || log.while_paused(|| snapshots.put_back_if_deleted(PUT_BACK_LIMIT));
        match timeout(PUT_BACK_LIMIT, DiskThreads::Bulk.run(put_back)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the deleted snapshot cannot be put back"),
            Err(_) => tracing::warn!(limit = ?PUT_BACK_LIMIT, "the deleted snapshot has not been put back in time"),
        }
    }

    /// The only voter can start from a snapshot alone. On a full disk, that snapshot needs the space of the deleted files.
    async fn close_lost_log(&self) {
        let mut log = self.log.clone();
        // The snapshot must reach the entry in `node.last`, and a closed log could not supply a missing one.
        if let Ok(committed) = log.read_committed().await {
            let mut published = self.published.clone();
            _ = timeout(COMMIT_LIMIT, published.wait_for(|now| now.applied >= committed)).await;
        }
        let intact = self.snapshots.current().filter(|snapshot| !snapshot.is_damaged());
        let covered = intact.and_then(|snapshot| snapshot.header().applied);
        if let Some(damage) = DiskThreads::Small.run(move || log.close_if_lost(covered)).await {
            self.report.lock().await.note_damage(&damage);
        }
    }
}
