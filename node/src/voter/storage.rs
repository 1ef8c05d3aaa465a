//! Opens the files of a voter, and loads its state.

use anyhow::{Context, Result};
use pando_node_consensus::control::{EventFeed, Published};
use pando_node_consensus::instruments::Instruments;
use pando_node_consensus::raft::state_machine::{RULES, Rules, StateMachine};
use pando_node_consensus::raft::votes::Election;
use pando_node_consensus::storage::aside;
use pando_node_consensus::storage::identity::DataFolder;
use pando_node_consensus::storage::last_entry::LastEntry;
use pando_node_consensus::storage::log::{Cut, Expectation, LogOptions, LogStore};
use pando_node_consensus::storage::retention::default_log_bytes;
use pando_node_consensus::storage::snapshot::SnapshotStore;
use pando_node_host::disk::DiskSpace;
use tokio::sync::watch;

use crate::resources::Resources;

/// What a voter has on disk, and the state that it has loaded from there.
pub struct VoterStorage {
    /// The Raft log.
    pub log: LogStore,
    /// The snapshots.
    pub snapshots: SnapshotStore,
    /// The state after the last applied entry.
    pub published: watch::Receiver<Published>,
    /// The events of applied entries.
    pub events: EventFeed,
    /// The measurements of log and state machine.
    pub instruments: Instruments,
    /// Whether a vote is being written.
    pub election: Election,
    /// The growth of the log at which a snapshot is due.
    pub log_bytes: u64,
    /// Damage in the log that was purged, because the snapshot covers it.
    pub purged_damage: Option<String>,
    /// Whether the voter has moved damaged files aside. It has then been in a cluster, and must not create another.
    pub has_files_aside: bool,
}

impl VoterStorage {
    /// Opens snapshot and log, and checks that they fit together. Also returns the state machine, for Raft.
    ///
    /// Fails if a file is damaged or needs newer rules.
    #[expect(clippy::disallowed_methods, reason = "at the start of a node, before any lease")]
    pub fn open(resources: &Resources, folder: &DataFolder) -> Result<(Self, StateMachine)> {
        let Resources {
            config, disk, memory, ..
        } = resources;
        let rules = Rules {
            known: config.rules,
            ..RULES
        };
        let log_bytes = config
            .log_bytes
            .unwrap_or_else(|| default_log_bytes(DiskSpace::of_folder(&config.data)));
        let snapshots = SnapshotStore::open(folder.path()).context("cannot open the snapshot")?;
        let instruments = Instruments::default();
        let (machine, published, events) =
            StateMachine::open(snapshots.clone(), rules).context("cannot load the snapshot")?;
        let options = LogOptions::for_size(log_bytes).within_memory(memory.reading().usable);
        let voters = published.borrow().membership.membership().voter_ids().count();
        let expected = Expectation {
            may_begin_anew: voters == 1,
            snapshot: published.borrow().applied.as_ref().map(Into::into),
            stored: LastEntry::load(folder.path(), Some(folder.raft_id()))?,
        };
        let (log, purged_damage) =
            LogStore::open_expecting(&folder.log(), &options, &expected).context("cannot open the log")?;
        for Cut { path, offset, bytes } in log.cuts() {
            tracing::warn!(
                file = %path.display(), offset, bytes,
                "the log ended inside a record, which happens after a crash or on a full disk: that end was cut; the \
                 log still has every entry that this voter had recorded as committed, so there is nothing to do"
            );
        }
        let log = log.with_metrics(instruments.sync.clone()).on(disk.clone());
        log.ensure_known_rules(expected.snapshot.map(|id| id.index), rules.known)
            .context("cannot use the log")?;
        Ok((
            Self {
                log,
                snapshots,
                published,
                events,
                instruments,
                election: Election::default(),
                log_bytes,
                purged_damage,
                has_files_aside: aside::last_damage(folder.path()).is_some(),
            },
            machine,
        ))
    }
}
