//! Runs on each voter, and acts on what only the leader knows or may write: refused twins, troubles with disks, and a
//! restore of the data folders.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_protocol::added::SUSPECT_NODES;
use pando_protocol::ids::NodeName;
use pando_supervision::Command;
use tokio::time::Instant;

use super::{TroubleKind, Troubles};
use crate::control::Control;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A lasting trouble counts as a new setback this often. One setback counts for a minute, so the node stays avoided.
const PENALIZE_EVERY: Duration = Duration::from_secs(30);

/// Never returns.
pub async fn watch(control: Control, troubles: Troubles) {
    let mut penalized = BTreeMap::new();
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        troubles.set(TroubleKind::TwinRefused, control.twins.recent());
        let Some(epoch) = control.leader_epoch() else {
            penalized.clear();
            continue;
        };
        control.skip_numbers(epoch).await;
        penalize_disks(&control, epoch, &troubles, &mut penalized).await;
    }
}

/// `penalized` holds the time of the last penalty of each node.
async fn penalize_disks(
    control: &Control,
    epoch: u64,
    troubles: &Troubles,
    penalized: &mut BTreeMap<NodeName, Instant>,
) {
    if control.published.borrow().cluster.head.rules < SUSPECT_NODES.since {
        return;
    }
    penalized.retain(|_, at| at.elapsed() < PENALIZE_EVERY);
    for trouble in troubles.all() {
        if TroubleKind::of(&trouble) == Some(TroubleKind::SlowDisk) && !penalized.contains_key(&trouble.node) {
            penalized.insert(trouble.node.clone(), Instant::now());
            // The outcome does not matter. If this leader is deposed, the next one gets the same report.
            drop(control.submit_in(epoch, Command::Penalize { node: trouble.node, why: trouble.message }).await);
        }
    }
}
