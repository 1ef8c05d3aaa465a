//! Notices that a voter has lost its data folder, as when its disk is not mounted, and is now in an empty cluster.
//!
//! For that, a voter keeps a copy of its cluster id beside its certificate. The copy never refuses a start, because a
//! restore begins with an empty cluster on the same machines.

use std::path::PathBuf;

use pando_client::replace::FileReplacement;
use pando_node_consensus::control::Control;
use pando_node_consensus::troubles::TroubleKind;
use pando_node_host::threads::DiskThreads;
use pando_protocol::ids::ClusterId;
use pando_supervision::Cluster;

use crate::resources::Resources;

/// The file in the identity folder.
const FILE: &str = "last-cluster.id";

/// Reports a trouble while the cluster is unused and has another id than the copy. Then it updates the copy.
#[expect(clippy::disallowed_methods, reason = "at the start of a node, before any lease")]
pub fn watch(resources: &Resources, control: Control) -> impl Future<Output = ()> + use<> {
    let file = resources.config.identity.join(FILE);
    let former = std::fs::read_to_string(&file)
        .unwrap_or_default()
        .trim()
        .parse::<ClusterId>()
        .ok();
    let stored = resources.peers.cluster_id_check().id();
    let own = resources.config.name.clone();
    let data = resources.config.data.display().to_string();
    let troubles = resources.troubles.clone();
    let mut published = control.published.clone();
    async move {
        let id = loop {
            let (id, is_used) = {
                let cluster = &published.borrow_and_update().cluster;
                (cluster.head.cluster_id, is_in_use(cluster))
            };
            let other = former.filter(|_| !is_used && former != id.or(stored));
            match (other, id) {
                (None, Some(id)) => break id,
                // A founder leads before its cluster has an id. A follower without one may be rejoining the former cluster.
                (Some(other), _) if id.is_some() || control.leads() => {
                    let message =
                        format!("{own} is in a new, empty cluster: {data} lacks the data of its cluster {other}");
                    troubles.set(TroubleKind::ClusterReplaced, [(own.clone(), message)]);
                }
                _ => troubles.set(TroubleKind::ClusterReplaced, []),
            }
            if published.changed().await.is_err() {
                return;
            }
        };
        troubles.set(TroubleKind::ClusterReplaced, []);
        if former != Some(id) {
            save(file, id).await;
        }
    }
}

/// Whether somebody has restored a backup or applied a spec. A task does not count, because it may only be a look around.
fn is_in_use(cluster: &Cluster) -> bool {
    cluster.head.was_restored || cluster.trees.values().any(|tree| tree.abandon_after().is_none())
}

#[expect(clippy::disallowed_methods, reason = "on the disk threads")]
async fn save(file: PathBuf, id: ClusterId) {
    let write = move || {
        FileReplacement::of(&file)
            .keeping_access(0o644)
            .write(format!("{id}\n").as_bytes())
    };
    if let Err(error) = DiskThreads::Bulk.run(write).await {
        tracing::info!(%error, "the identity folder cannot keep the cluster id, so this node would not notice a missing data disk");
    }
}
