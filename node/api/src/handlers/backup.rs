//! Streams a backup from this voter's state.
//! The voter first catches up with the leader. If there is no leader, it applies its whole log instead.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pando_node_consensus::admission::weight;
use pando_node_consensus::survivor::{SurvivingState, missing_file};
use pando_node_host::builds;
use pando_node_host::threads::Pool;
use pando_protocol::backup::{BackupRecord, BackupSummary};
use pando_protocol::files::Checksum;
use pando_protocol::message::{Freshness, Item};
use pando_protocol::rejection::Rejection;
use pando_supervision::cluster::Body;
use pando_supervision::{Cluster, backup};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::Api;
use crate::handlers::read::as_of_now;
use crate::handlers::reports;
use crate::routing::forward::no_leader;
use crate::routing::items::{ItemSink, StreamStop};
use crate::routing::read_queue::Busy;

/// A backup keeps an old state in memory. So a node sends only one at a time, and gives up on a client that stalls.
const RECORD_LIMIT: Duration = Duration::from_secs(60);
/// Ending a run copies its member, which takes as much memory as this many rows of a report.
const ROWS_A_MEMBER: u64 = 8;
const NOT_CONFIRMED: &str = "no leader confirms that this state is current; if the majority is lost for good, use \
                             `pando cluster snapshot save --stale`";

impl Api {
    pub(crate) async fn stream_backup(&self, freshness: Freshness, sink: &ItemSink) -> Result<(), StreamStop> {
        let _lock = self
            .backing_up
            .try_lock()
            .map_err(|_| self.busy(Busy("it is sending another backup".into())))?;
        let is_stale = freshness == Freshness::Stale;
        let state = match is_stale {
            true => self.surviving_state(sink).await?,
            false => self.confirmed_state().await?,
        };
        let (sender, mut records) = mpsc::channel(1);
        let own = self.own.clone();
        let name = self.cluster.clone();
        let memory = self.memory.clone();
        let encoding = Pool::Read.blocking(move || {
            reports::ensure_memory(&state, ROWS_A_MEMBER, &memory)
                .map_err(|Busy(why)| Rejection::Busy { node: own, why })?;
            let pass_on = |record| sender.blocking_send(record).is_ok();
            Ok::<_, StreamStop>((state.files_in_use(), encode_backup(state, name, pass_on)?))
        });
        let sending = async {
            while let Some(record) = records.recv().await {
                send(Item::Backup(record), sink).await?;
            }
            Ok(())
        };
        let ((in_use, files), ()) = tokio::try_join!(encoding, sending)?;
        for file in files {
            let item = match self.files.fetch(file).await {
                Ok(content) => Item::Backup(BackupRecord::File(content)),
                Err(why) if !in_use.contains(&file) => {
                    Item::Note(format!("the backup lacks a file of an earlier spec: {why}"))
                }
                Err(why) if is_stale => Item::Note(missing_file(&why)),
                Err(why) => {
                    let why = format!("cannot get a file that belongs in the backup: {why}");
                    return Err(Rejection::WrongNodeState {
                        node: self.own.clone(),
                        why,
                    }
                    .into());
                }
            };
            send(item, sink).await?;
        }
        send(Item::Backup(BackupRecord::End), sink).await
    }

    /// A state with every change that was confirmed before this call.
    async fn confirmed_state(&self) -> Result<Cluster, Rejection> {
        let asked = Instant::now();
        match &self.control {
            Some(control) if self.catch_up(control, Freshness::Linearizable).await?.confirmed => Ok(as_of_now(control)),
            _ => Err(no_leader(asked.elapsed(), NOT_CONFIRMED)),
        }
    }

    /// A state with everything that this voter has. The client is warned of what may be missing.
    async fn surviving_state(&self, sink: &ItemSink) -> Result<Cluster, StreamStop> {
        let refusal = |why| Rejection::WrongNodeState {
            node: self.own.clone(),
            why,
        };
        let (control, log) = self
            .control
            .as_ref()
            .zip(self.log.clone())
            .ok_or_else(|| refusal("it has no log".into()))?;
        let now = control.published.borrow().clone();
        let own = self.own.clone();
        let state =
            Pool::Read.run(async move { SurvivingState::of(own.as_str(), now.cluster, now.applied, log).await });
        let SurvivingState { cluster, warning, .. } = state.await.map_err(|error| refusal(format!("{error:#}")))?;
        send(Item::Note(warning), sink).await?;
        Ok(cluster)
    }
}

async fn send(item: Item, sink: &ItemSink) -> Result<(), StreamStop> {
    timeout(RECORD_LIMIT, sink.send(vec![item]))
        .await
        .unwrap_or(Err(StreamStop::Broken))
}

/// Passes the summary and the state on, until they end or `pass_on` returns false. Returns the files that they need.
pub fn encode_backup(
    state: Cluster,
    name: String,
    mut pass_on: impl FnMut(BackupRecord) -> bool,
) -> Result<BTreeSet<Checksum>, Rejection> {
    let saved_at = u64::try_from(
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis(),
    )
    .unwrap_or(0);
    let state = backup::portable(state, saved_at);
    let files = state.sent_files();
    if pass_on(BackupRecord::Summary(summary(
        &state,
        name,
        saved_at,
        files.len() as u64,
    ))) {
        for piece in backup::pieces(&state) {
            if !pass_on(BackupRecord::State(
                piece.map_err(|error| Rejection::Internal(error.to_string()))?,
            )) {
                break;
            }
        }
    }
    Ok(files)
}

fn summary(state: &Cluster, cluster: String, saved_at: u64, files: u64) -> BackupSummary {
    BackupSummary {
        cluster,
        saved_at,
        build: builds::name(),
        rules: state.head.rules,
        trees: state.trees.len() as u64,
        children: state
            .members
            .values()
            .filter(|member| matches!(member.body, Body::Process(_)))
            .count() as u64,
        mailboxes: state.mail.len() as u64,
        messages: state
            .mail
            .values()
            .map(|mailbox| mailbox.messages.len() as u64 + mailbox.scheduled.count())
            .sum(),
        dead_letters: state.mail.values().map(|mailbox| mailbox.dead.len() as u64).sum(),
        files,
        state_bytes: weight(state),
    }
}
