//! Decides when to take a snapshot and how much of the log to purge.
//! It counts bytes, so that disk and memory use stay bounded.
//!
//! ```text
//!   log files:   [────][────][────][────][──
//!                     │         │         └ last entry
//!                     │         └ snapshot: later entries are never purged
//!                     └ purged up to here: a margin and the entries that followers need stay, up to a limit
//! ```
//!
//! [`step`] is the pure decision. [`Retention::run`] collects its input, and asks openraft to carry out the result.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::storage::RaftStateMachine;
use openraft::{Raft, RaftMetrics};
use pando_node_host::disk::{Disk, DiskSpace};
use tokio::sync::watch;

use super::StorageError;
use super::log::{FileExtent, LogExtent, LogStore};
use super::snapshot::SnapshotStore;
use crate::types::Types;

/// The default size of the log, 64 MiB. All default [`Limits`] are derived from it.
pub const DEFAULT_LOG_BYTES: u64 = 64 << 20;

/// The size of the log if the user has set none. A log can grow to many times its size, so it is smaller on a small disk.
pub fn default_log_bytes(space: Option<DiskSpace>) -> u64 {
    let known = space.filter(|space| space.size > 0);
    known.map_or(DEFAULT_LOG_BYTES, |space| {
        (space.size / 32).clamp(1 << 20, DEFAULT_LOG_BYTES)
    })
}

/// The shortest length of the time slot in which one voter may start a snapshot. The slots rotate, so that a
/// majority of the disks stays free for new log entries.
///
/// Each voter computes the slots from its wall clock. If clocks differ, two voters may write at once, which is
/// harmless.
const TIME_SLOT: Duration = Duration::from_secs(2);
/// The number of snapshot bytes that a disk is expected to write within one [`TIME_SLOT`], even while it has other writes.
/// Larger snapshots get longer slots.
const OF_ONE_TIME_SLOT: u64 = 128 << 20;
/// A disk has room for a long log while it could hold this many further snapshots.
const SPARE_SNAPSHOTS: u64 = 3;

/// The sizes at which a voter takes snapshots and purges its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// The least growth of the log, in bytes, that makes a snapshot due. If the last snapshot is larger than this, the
    /// log must grow by the size of that snapshot instead. The default is 64 MiB.
    ///
    /// Voters write snapshots one at a time. A due snapshot waits for this voter's time slot, unless the log has grown by
    /// twice the required amount.
    pub snapshot_after_at_least: u64,
    /// The most growth of the log, in bytes, before a snapshot is taken. It limits how much a restart must apply again.
    /// The default is 512 MiB.
    pub snapshot_after_at_most: u64,
    /// Whether the log may exceed that limit while the disk has room. It then grows by the size of the last snapshot, so
    /// that a large state is not written again after little traffic. Such a log is called *long*.
    pub allows_long_log: bool,
    /// The bytes of the log that are kept even if no follower is known to need them. A follower that was briefly away
    /// can then catch up without a snapshot. The default is 64 MiB.
    pub keep: u64,
    /// The most bytes of the log that are kept for lagging followers. A follower that is further behind gets a
    /// snapshot. Entries after the snapshot are always kept. The default is 256 MiB.
    pub keep_for_followers: u64,
    /// The time between two checks of the log. The default is 1 s.
    pub interval: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self::for_size(DEFAULT_LOG_BYTES)
    }
}

impl Limits {
    /// The limits for a log of this many bytes, in the same proportions as the defaults.
    pub const fn for_size(bytes: u64) -> Self {
        Self {
            snapshot_after_at_least: bytes,
            snapshot_after_at_most: bytes.saturating_mul(8),
            allows_long_log: false,
            keep: bytes,
            keep_for_followers: bytes.saturating_mul(4),
            interval: Duration::from_secs(1),
        }
    }
}

/// The input of [`step`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DiskReading {
    /// The range of the log and the sizes of its files.
    pub log: LogExtent,
    /// The index of the newest snapshot.
    pub snapshot: Option<u64>,
    /// The size of the newest snapshot in bytes.
    pub snapshot_bytes: u64,
    /// The index of the last applied entry.
    pub applied: Option<u64>,
    /// The last index that each other voter or learner is known to have, or `None` if that is unknown. The list is
    /// empty unless this node leads.
    pub followers: Vec<Option<u64>>,
    /// The number of voters, and the position of this voter among them.
    pub voters: (u64, u64),
    /// Milliseconds since the Unix epoch.
    pub wall: u64,
    /// The free bytes of the disk, or 0 if they are unknown.
    pub free: u64,
    /// Whether a handover is near. Its lease leaves no time to apply a long log again.
    pub needs_short_log: bool,
}

/// The result of [`step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RetentionPlan {
    /// Whether to take a snapshot of the applied state.
    pub take_snapshot: bool,
    /// The index of the last entry to purge, if any.
    pub purge: Option<u64>,
}

/// Decides whether to take a snapshot, and how much of the log to purge. It purges only whole files, because purging
/// part of a file frees no space. It never purges an entry that the snapshot does not cover.
pub fn step(reading: &DiskReading, limits: &Limits) -> RetentionPlan {
    RetentionPlan {
        take_snapshot: is_snapshot_due(reading, limits),
        purge: purge(reading, limits),
    }
}

fn is_snapshot_due(reading: &DiskReading, limits: &Limits) -> bool {
    // `most` caps the log growth at which a snapshot becomes due. With several voters, a due snapshot waits for this
    // voter's time slot, and the log may meanwhile grow to twice that amount. So halve the cap, to keep the growth
    // within `snapshot_after_at_most`.
    let most = if reading.voters.0 > 1 {
        limits.snapshot_after_at_most / 2
    } else {
        limits.snapshot_after_at_most
    };
    let wanted = reading.snapshot_bytes.max(limits.snapshot_after_at_least);
    let has_room = reading.free >= wanted.saturating_mul(SPARE_SNAPSHOTS);
    let may_be_long = limits.allows_long_log && has_room && !reading.needs_short_log;
    let due = if may_be_long { wanted } else { wanted.min(most) };
    let grown = bytes_after(&reading.log, reading.snapshot);
    let is_overdue = grown >= due.saturating_mul(2);
    reading.applied > reading.snapshot && grown >= due && (is_overdue || is_own_time_slot(reading))
}

/// Whether this voter may start a snapshot now. Wall-clock time is divided into slots, which go to the voters in
/// rotation. A slot is long enough to write a snapshot of the current size. All voters have snapshots of nearly the
/// same size, so they compute the same slots.
fn is_own_time_slot(reading: &DiskReading) -> bool {
    let length = TIME_SLOT.as_millis() as u64 * (reading.snapshot_bytes / OF_ONE_TIME_SLOT + 1).next_power_of_two();
    let (voters, place) = reading.voters;
    reading.wall / length % voters.max(1) == place
}

/// The growth of the log since the snapshot at `index`, as the bytes of the files that begin after that entry. The file
/// that holds `index` does not count, because its size alone could make the next snapshot due at once.
fn bytes_after(log: &LogExtent, index: Option<u64>) -> u64 {
    let mut bytes = 0;
    let mut ends_before = None;
    for FileExtent { last, bytes: size } in &log.files {
        if ends_before >= index {
            bytes += size;
        }
        ends_before = *last;
    }
    bytes
}

fn purge(reading: &DiskReading, limits: &Limits) -> Option<u64> {
    let snapshot = reading.snapshot?;
    let needed = reading.followers.iter().map(|matched| matched.unwrap_or(0)).min();
    let mut after: u64 = reading.log.files.iter().map(|file| file.bytes).sum();
    let mut purge_through = None;
    for FileExtent { last, bytes } in &reading.log.files {
        after -= bytes;
        let Some(last) = *last else { continue };
        let is_spare = after >= limits.keep && needed.is_none_or(|needed| last <= needed);
        let is_beyond_bound = after + bytes > limits.keep_for_followers;
        if last > snapshot || !(is_spare || is_beyond_bound) {
            break;
        }
        purge_through = Some(last);
    }
    purge_through.filter(|index| Some(*index) > reading.log.purged)
}

/// The disk space that a voter's log and snapshot use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OnDisk {
    /// The bytes of all log files.
    pub log: u64,
    /// The bytes of the newest snapshot.
    pub snapshot: u64,
    /// Whether the log is long: see [`Limits::allows_long_log`].
    pub is_log_long: bool,
}

/// The task that regularly checks the size of the log, and asks openraft for snapshots and purges.
#[derive(Debug)]
pub struct Retention {
    /// The Raft log.
    pub log: LogStore,
    /// The store of snapshots.
    pub snapshots: SnapshotStore,
    /// The sizes at which to take snapshots and to purge.
    pub limits: Limits,
    /// Publishes the sizes of the log and the snapshot after each check.
    pub on_disk: watch::Sender<OnDisk>,
    /// The disk of the data folder.
    pub disk: Disk,
    /// Whether a handover is near.
    pub needs_short_log: watch::Receiver<bool>,
}

impl Retention {
    /// Checks the size of the log regularly, and requests snapshots and purges, until Raft has ended. Fails if the
    /// state of the log files cannot be read.
    pub async fn run(self, raft: Raft<Types, impl RaftStateMachine<Types>>) -> Result<(), StorageError> {
        loop {
            tokio::time::sleep(self.limits.interval).await;
            let reading = self.read(&raft).await?;
            let log = reading.log.files.iter().map(|file| file.bytes).sum();
            self.on_disk.send_replace(OnDisk {
                log,
                snapshot: reading.snapshot_bytes,
                is_log_long: self.limits.allows_long_log
                    && bytes_after(&reading.log, reading.snapshot) > self.limits.snapshot_after_at_most,
            });
            let decision = step(&reading, &self.limits);
            if carry_out(&raft, decision).await.is_err() {
                // Raft has ended. `leadership::follow` reports the reason.
                return Ok(());
            }
        }
    }

    async fn read(&self, raft: &Raft<Types, impl RaftStateMachine<Types>>) -> Result<DiskReading, StorageError> {
        use openraft::async_runtime::watch::WatchReceiver;
        let log = self.log.extent().await?;
        let current = self.snapshots.current();
        // Check that the snapshot covers all purged entries. This relies on `log` being read before `current`. In the
        // other order, a new snapshot and a purge between the two reads could make the assertion fail, although nothing
        // is wrong.
        debug_assert!(
            log.purged
                <= current
                    .as_ref()
                    .and_then(|snapshot| snapshot.header().applied)
                    .map(|id| id.index),
            "a purge must never pass the stored snapshot"
        );
        let metrics = raft.metrics().borrow_watched().clone();
        Ok(DiskReading {
            log,
            snapshot: metrics.snapshot.as_ref().map(|id| id.index),
            snapshot_bytes: current.map_or(0, |snapshot| snapshot.size()),
            applied: metrics.last_applied.as_ref().map(|id| id.index),
            followers: followers(&metrics),
            voters: place_among_voters(&metrics),
            wall: pando_protocol::human::now(),
            free: self.disk.space().map_or(0, |space| space.free),
            needs_short_log: *self.needs_short_log.borrow(),
        })
    }
}

fn followers(metrics: &RaftMetrics<Types>) -> Vec<Option<u64>> {
    let replication = metrics.replication.iter().flatten();
    let others = replication.filter(|(id, _)| **id != metrics.id);
    others.map(|(_, matched)| matched.as_ref().map(|id| id.index)).collect()
}

/// The number of voters, and this node's position among them, which decides when it may take a snapshot. A learner gets
/// position 0, like the first voter.
fn place_among_voters(metrics: &RaftMetrics<Types>) -> (u64, u64) {
    let voters: BTreeSet<_> = metrics.membership_config.membership().voter_ids().collect();
    let before = voters.range(..metrics.id).count();
    (
        voters.len() as u64,
        if voters.contains(&metrics.id) { before as u64 } else { 0 },
    )
}

async fn carry_out(
    raft: &Raft<Types, impl RaftStateMachine<Types>>,
    decision: RetentionPlan,
) -> Result<(), Box<openraft::errors::Fatal<Types>>> {
    if decision.take_snapshot {
        // Openraft ignores this request while it is already building a snapshot.
        raft.trigger().snapshot().await?;
    }
    if let Some(index) = decision.purge {
        raft.trigger().purge_log(index).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        snapshot_after_at_least: 300,
        snapshot_after_at_most: 1_200,
        allows_long_log: false,
        keep: 200,
        keep_for_followers: 400,
        interval: Duration::from_secs(1),
    };

    /// Files of 100 bytes and ten entries each: 0–9, 10–19, …
    fn log(files: u64) -> LogExtent {
        let files: Vec<_> = (1..=files)
            .map(|n| FileExtent {
                last: Some(n * 10 - 1),
                bytes: 100,
            })
            .collect();
        LogExtent {
            purged: None,
            last: files.last().and_then(|file| file.last),
            files,
        }
    }

    fn reading(files: u64, snapshot: Option<u64>, followers: &[Option<u64>]) -> DiskReading {
        let log = log(files);
        let applied = log.last;
        DiskReading {
            log,
            snapshot,
            snapshot_bytes: 100,
            applied,
            followers: followers.to_vec(),
            voters: (3, 0),
            wall: 0,
            free: u64::MAX,
            needs_short_log: false,
        }
    }

    #[test]
    fn voters_take_their_snapshots_one_after_the_other_unless_one_is_overdue() {
        let takes = |files, place, snapshot_bytes, seconds: u64| {
            let reading = DiskReading {
                voters: (3, place),
                wall: seconds * 1_000,
                snapshot_bytes,
                ..reading(files, None, &[])
            };
            step(&reading, &LIMITS).take_snapshot
        };
        for second in 0..60 {
            let begin: Vec<u64> = (0..3).filter(|place| takes(4, *place, 100, second)).collect();
            assert_eq!(begin, [second / 2 % 3]);
            assert!((0..3).all(|place| takes(6, place, 100, second)), "they are overdue");
        }
        let large = DiskReading {
            voters: (3, 1),
            snapshot_bytes: 2 * OF_ONE_TIME_SLOT,
            ..reading(1, None, &[])
        };
        let own = (0..24).filter(|second| {
            is_own_time_slot(&DiskReading {
                wall: second * 1_000,
                ..large.clone()
            })
        });
        assert!(own.eq(8..16), "a large one takes longer");
    }

    #[test]
    fn the_first_snapshot_is_due_after_the_minimum_growth_of_the_log() {
        assert!(!step(&reading(2, None, &[]), &LIMITS).take_snapshot);
        assert!(step(&reading(3, None, &[]), &LIMITS).take_snapshot);
    }

    #[test]
    fn a_larger_snapshot_needs_more_growth_of_the_log_up_to_a_limit() {
        let mut large = DiskReading {
            snapshot_bytes: 500,
            ..reading(6, Some(9), &[])
        };
        assert!(step(&large, &LIMITS).take_snapshot);
        large.log.files.pop();
        assert!(!step(&large, &LIMITS).take_snapshot);
        assert!(
            step(
                &DiskReading {
                    snapshot_bytes: 9000,
                    ..reading(7, Some(9), &[])
                },
                &LIMITS
            )
            .take_snapshot
        );
    }

    #[test]
    fn a_long_log_needs_the_default_size_room_on_the_disk_and_no_handover() {
        let takes = |files, allows_long_log, free, needs_short_log| {
            let reading = DiskReading {
                snapshot_bytes: 2_000,
                free,
                needs_short_log,
                ..reading(files, None, &[])
            };
            let limits = Limits {
                allows_long_log,
                ..LIMITS
            };
            step(&reading, &limits).take_snapshot
        };
        assert!(!takes(19, true, 6_000, false));
        assert!(takes(20, true, 6_000, false), "the log is as large as the snapshot");
        assert!(takes(19, false, 6_000, false), "the user has set a size");
        assert!(takes(19, true, 5_999, false), "the disk lacks room");
        assert!(takes(19, true, 6_000, true), "a handover is near");
    }

    #[test]
    fn the_log_file_that_contains_the_snapshot_position_does_not_count_towards_the_next_snapshot() {
        let mut just_taken = reading(1, Some(0), &[]);
        just_taken.log.files[0].bytes = 10_000;
        assert!(!step(&just_taken, &LIMITS).take_snapshot);
    }

    #[test]
    fn no_snapshot_is_taken_while_no_new_entry_is_applied() {
        let behind = DiskReading {
            applied: Some(9),
            ..reading(9, Some(9), &[])
        };
        assert!(!step(&behind, &LIMITS).take_snapshot);
    }

    #[test]
    fn only_entries_that_a_snapshot_covers_are_purged() {
        assert_eq!(step(&reading(50, None, &[]), &LIMITS).purge, None);
        assert_eq!(step(&reading(50, Some(25), &[]), &LIMITS).purge, Some(19));
    }

    #[test]
    fn a_purge_keeps_a_margin_of_entries_for_briefly_absent_followers() {
        assert_eq!(
            step(&reading(4, Some(39), &[Some(39), Some(39)]), &LIMITS).purge,
            Some(19)
        );
    }

    #[test]
    fn a_purge_keeps_the_entries_that_a_follower_needs_up_to_a_limit() {
        assert_eq!(
            step(&reading(4, Some(39), &[Some(39), Some(12)]), &LIMITS).purge,
            Some(9)
        );
        assert_eq!(step(&reading(4, Some(39), &[Some(39), None]), &LIMITS).purge, None);
        assert_eq!(step(&reading(6, Some(59), &[Some(59), None]), &LIMITS).purge, Some(19));
    }

    #[test]
    fn purged_entries_are_not_purged_again() {
        let mut done = reading(4, Some(39), &[]);
        done.log.purged = Some(19);
        assert_eq!(step(&done, &LIMITS).purge, None);
    }
}
