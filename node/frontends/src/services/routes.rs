//! Derives the routes from the state while this voter leads. The sessions send them to the nodes.

use std::sync::Arc;
use std::time::Duration;

use pando_node_consensus::control::Control;
use pando_supervision::report::services::routing_table;
use tokio::time::sleep;

/// The pause for each worker or node that is sent to one node. Finding it in the state counts ten times.
const NANOS_PER_ITEM: u64 = 200;
/// Routes are never later than this.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Keeps [`Control::routes`] current until the control plane ends.
pub async fn derive_routes(mut control: Control) {
    let mut last_epoch = None;
    while let Ok(epoch) = control.leadership.wait_for(|now| now.leads).await.map(|now| now.epoch) {
        // The nodes may have newer routes from another leader, so each leadership sends its own.
        let is_new_epoch = last_epoch.replace(epoch) != Some(epoch);
        let pause = update(&mut control, is_new_epoch);
        if pause >= Duration::from_millis(1) {
            sleep(pause).await;
        }
        let changed = tokio::select! {
            changed = control.published.changed() => changed,
            changed = control.leadership.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Publishes the routes if they have changed. Returns a pause that keeps large services from occupying the leader.
fn update(control: &mut Control, is_new_epoch: bool) -> Duration {
    let (cluster, index) = {
        let published = control.published.borrow_and_update();
        (
            published.cluster.clone(),
            published.applied.map_or(0, |applied| applied.index),
        )
    };
    let old = control.routes.borrow().clone();
    let new = routing_table(&cluster, index);
    let size = new.nodes.len()
        + new
            .services
            .iter()
            .map(|service| 1 + service.workers.len())
            .sum::<usize>();
    let mut work = size * 10;
    if is_new_epoch || (&old.services, &old.nodes, &old.terms) != (&new.services, &new.nodes, &new.terms) {
        work += size * new.nodes.len();
        control.routes.send_replace(Arc::new(new));
    }
    Duration::from_nanos(work as u64 * NANOS_PER_ITEM).min(LONGEST_PAUSE)
}
