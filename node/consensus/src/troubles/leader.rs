//! Acts on the faults that only the leader knows or may record.
//! These are duplicate node processes, disk faults, and a restore of the data folders. This code runs on each voter.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_protocol::ids::{NodeName, Path};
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

/// `penalized` holds the time of the last penalty of each node, and of the child that has filled its disk.
async fn penalize_disks(
    control: &Control,
    epoch: u64,
    troubles: &Troubles,
    penalized: &mut BTreeMap<(NodeName, Option<Path>), Instant>,
) {
    penalized.retain(|_, at| at.elapsed() < PENALIZE_EVERY);
    for trouble in troubles.all() {
        let is_of_disk = matches!(
            TroubleKind::of(&trouble),
            Some(TroubleKind::SlowDisk | TroubleKind::DiskFull)
        );
        let key = (trouble.node.clone(), trouble.path.clone());
        if is_of_disk && !penalized.contains_key(&key) {
            penalized.insert(key, Instant::now());
            let penalty = Command::Penalize {
                node: trouble.node,
                why: trouble.message,
                filler: trouble.path,
            };
            // The outcome does not matter. If this leader is deposed, the next one gets the same report.
            drop(control.submit_in(epoch, penalty).await);
        }
    }
}
