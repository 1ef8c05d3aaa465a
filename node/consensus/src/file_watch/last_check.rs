//! Repairs the files of a voter that stops, if no leader could heal it at its next start.

use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::BoxFuture;
use openraft::storage::RaftLogStorage;
use pando_node_host::disk::room;
use pando_node_host::threads::DiskThreads;
use pando_protocol::pauses::Pauses;
use tokio::time::{Instant, sleep, timeout};

use super::{COMMIT_LIMIT, Depth, FileWatch};
use crate::troubles::TroubleKind;

/// A repair that keeps failing is given up after this time, unless it is that of the only voter and waits for the disk.
const REPAIR_LIMIT: Duration = Duration::from_secs(8);
/// A failed repair may have written much, so the pause after it doubles up to this limit.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// A deleted snapshot waits this long for its own space, which some file systems free only after a while.
const PUT_BACK_LIMIT: Duration = Duration::from_secs(25);

impl FileWatch {
    /// Checks and repairs the files for the last time, unless the cluster has three or more voters. This succeeds only
    /// if the check has ended and no damage is left, however long the reading takes.
    ///
    /// The memory of the only voter may hold the last copy of the state. So its repair waits for room without a limit.
    pub fn ensure_restartable(&self, depth: Depth) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            if self.can_be_healed() {
                return Ok(());
            }
            let is_alone = self.count_voters() == 1;
            self.snapshots.allow_to_fill_disk();
            let mut pauses = Pauses::doubling(room::RETRY_EVERY, LONGEST_PAUSE);
            let mut failing_since = None;
            let mut has_warned = false;
            loop {
                if is_alone {
                    _ = timeout(REPAIR_LIMIT, self.close_lost_log()).await;
                }
                self.clone().check_now(depth).await;
                let Some(why) = self.troubles.message_of(TroubleKind::VoterDamaged) else {
                    return Ok(());
                };
                if is_alone && self.report.lock().await.awaits_disk() {
                    failing_since = None;
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::error!(
                            "this node waits with its stop, because {why}: free space on its disk; another stop signal \
                             ends the node, except during an upgrade in place, and can lose the cluster's state"
                        );
                    }
                } else if failing_since.get_or_insert_with(Instant::now).elapsed() >= REPAIR_LIMIT {
                    bail!(self.describe_failure());
                }
                self.put_back_snapshot().await;
                sleep(pauses.next_pause()).await;
            }
        })
    }

    /// Says what it means that the node ends although [`Self::ensure_restartable`] has not succeeded.
    pub fn describe_failure(&self) -> String {
        let cure = "if the node then refuses to start, save what is left with `pando-node backup`";
        match self.troubles.message_of(TroubleKind::VoterDamaged) {
            Some(why) => format!(
                "this node has stopped with damaged files, because {why}: give its disk room or repair it, and {cure}"
            ),
            None => format!("this node has stopped before it has checked its files: start it again, and {cure}"),
        }
    }

    /// A deleted snapshot fits into its own space, also if the state has grown since. No other write may take that space.
    async fn put_back_snapshot(&self) {
        let _no_repair = self.report.lock().await;
        let log = self.log.clone();
        let snapshots = self.snapshots.clone();
        let put_back = move || log.while_paused(|| snapshots.put_back_if_deleted(PUT_BACK_LIMIT));
        if let Err(error) = DiskThreads::Bulk.run(put_back).await {
            tracing::warn!(%error, "the deleted snapshot cannot be put back");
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
