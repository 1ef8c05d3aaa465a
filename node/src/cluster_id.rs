//! Gives a cluster its id, and keeps that id in the data folder.
//!
//! ```text
//!   leader ── Command::Identify ──► state of each voter ──┬──► own handshake ──► file `cluster.id`
//!   handshake of a voter ─────────► any other node ───────┘
//! ```
//!
//! [`pando_node_host::transport::cluster_id_check`] compares the ids in the handshakes of two nodes.

use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use pando_node_consensus::control::Control;
use pando_node_consensus::freshness::FreshnessTracker;
use pando_node_host::directory::Directory;
use pando_node_host::disk::{Disk, remedy};
use pando_node_host::transport::ClusterIdCheck;
use pando_protocol::ids::ClusterId;
use pando_supervision::Command;
use rand::Rng;

use crate::config::Config;

/// The file with the id.
const FILE: &str = "cluster.id";
/// A node does not start while its data folder has this file. The file holds the reason.
const SUPERSEDED: &str = "superseded";
/// A voter has this file if a backup was restored into its cluster. It then knows that before it has loaded its state.
const RESTORED: &str = "restored";
/// How often a voter checks its state for a restore.
const CHECK_FOR_RESTORE: Duration = Duration::from_millis(500);
/// A superseded node stops after this time, even if its disk has not stored the reason yet.
const WRITE_LIMIT: Duration = Duration::from_secs(1);
/// The pause before the leader proposes an id again.
const PROPOSE_AGAIN: Duration = Duration::from_millis(200);

/// Fills in this node's handshake from its flags and its data folder. Call it before the node dials or accepts.
///
/// Fails if another cluster has superseded the cluster of this folder.
#[allow(clippy::disallowed_methods, reason = "runs before the node has a lease")]
#[expect(clippy::disallowed_methods, reason = "at the start of a node, before any lease")]
pub fn load(config: &Config, directory: &Directory, cluster_id_check: &ClusterIdCheck) -> Result<()> {
    if let Ok(why) = std::fs::read(config.data.join(SUPERSEDED)) {
        // The file counts even if its text is damaged, because the other cluster may run the same children.
        let why = String::from_utf8_lossy(&why).replace(char::is_control, " ");
        pando_node_host::restart::forbid_restart();
        bail!("this node does not start: {}", with_advice(why.trim(), &config.data));
    }
    if config.data.join(RESTORED).exists() {
        cluster_id_check.note_restore();
    }
    let file = config.data.join(FILE);
    let stored = match std::fs::read_to_string(&file).and_then(|text| text.trim().parse().map_err(io::Error::other)) {
        Ok(id) => Some(id),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(file = %file.display(), %error, "the cluster id cannot be read: this node learns it again");
            None
        }
    };
    cluster_id_check.configure(&config.name, &config.advertise, &config.voters);
    let members = directory.watch().borrow().members.members.clone();
    cluster_id_check.update(|handshake| (handshake.cluster, handshake.members) = (stored, members));
    Ok(())
}

/// Keeps the members in this node's handshake current, and saves its cluster id.
pub fn keep(cluster_id_check: ClusterIdCheck, directory: &Directory, disk: Disk) -> impl Future<Output = ()> + use<> {
    let mut known = directory.watch();
    let mut handshake = cluster_id_check.watch();
    let mut saved = cluster_id_check.id();
    let show_members = async move {
        loop {
            let members = known.borrow_and_update().members.members.clone();
            cluster_id_check.update(|handshake| handshake.members = members);
            if known.changed().await.is_err() {
                return;
            }
        }
    };
    let save_id = async move {
        while let Ok(Some(id)) = handshake
            .wait_for(|handshake| handshake.cluster != saved)
            .await
            .map(|handshake| handshake.cluster)
        {
            tracing::info!(%id, "this node knows its cluster id");
            save(&disk, FILE, format!("{id}\n")).await;
            saved = Some(id);
        }
    };
    async move { _ = tokio::join!(show_members, save_id) }
}

/// Runs on a voter. It takes the id from the state, and shows in the handshake whether a leader confirms that state. It
/// also notes a restore.
pub async fn follow_state(cluster_id_check: ClusterIdCheck, control: Control, freshness: FreshnessTracker, disk: Disk) {
    let note_restore = async {
        while !control.published.borrow().cluster.head.was_restored {
            tokio::time::sleep(CHECK_FOR_RESTORE).await;
        }
        cluster_id_check.note_restore();
        save(
            &disk,
            RESTORED,
            "A backup was restored into this cluster, so it never yields to another.\n".into(),
        )
        .await;
    };
    let take_id = async {
        let id = identify(&control).await;
        cluster_id_check.update(|handshake| handshake.cluster = id.or(handshake.cluster));
    };
    let show_confirmation = async {
        let mut seen = freshness.watch();
        let mut leadership = control.leadership.clone();
        loop {
            let is_confirmed = seen.borrow_and_update().leader.is_some();
            cluster_id_check.update(|handshake| handshake.is_confirmed = is_confirmed);
            tokio::select! {
                biased;
                changed = seen.changed() => if changed.is_err() { return },
                changed = leadership.changed(), if !is_confirmed => {
                    if changed.is_err() {
                        return;
                    }
                    // New nodes wait for the confirmation, so this does not wait for the next routine check.
                    if leadership.borrow().leader.is_some() {
                        freshness.view().await;
                    }
                }
            }
        }
    };
    tokio::join!(take_id, show_confirmation, note_restore);
}

/// Waits until another cluster claims this node, and notes that in the data folder. Returns why the node must end.
pub async fn until_superseded(cluster_id_check: &ClusterIdCheck, disk: &Disk) -> String {
    let why = cluster_id_check.superseded().await;
    pando_node_host::restart::forbid_restart();
    _ = tokio::time::timeout(WRITE_LIMIT, save(disk, SUPERSEDED, format!("{why}\n"))).await;
    with_advice(&why, disk.folder())
}

/// Waits until the state has an id. If this node leads, it proposes one. Returns `None` if Raft has ended.
async fn identify(control: &Control) -> Option<ClusterId> {
    let mut published = control.published.clone();
    loop {
        if let Some(id) = published.borrow_and_update().cluster.head.cluster_id {
            return Some(id);
        }
        if control.leads() {
            let id = ClusterId(rand::rng().next_u64());
            if control
                .propose(Command::Identify(id))
                .await
                .is_ok_and(|outcome| outcome.is_ok())
            {
                continue;
            }
        }
        if let Ok(Err(_)) = tokio::time::timeout(PROPOSE_AGAIN, published.changed()).await {
            return None;
        }
    }
}

fn with_advice(why: &str, folder: &Path) -> String {
    format!(
        "{why}. To rejoin that cluster, move {folder} away and start this node again. Its children have their data in \
         the folder `work` there, so put that back first. To keep the second cluster instead, stop \
         every node of the other one and delete {file}",
        folder = folder.display(),
        file = folder.join(SUPERSEDED).display(),
    )
}

async fn save(disk: &Disk, name: &str, text: String) {
    if let Err(error) = disk.replace(name, text.into_bytes()).await {
        let file = disk.folder().join(name);
        tracing::warn!(file = %file.display(), %error, todo = remedy(&error), "a file about the cluster id cannot be saved");
    }
}
