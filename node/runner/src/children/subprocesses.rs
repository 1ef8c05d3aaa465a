//! Decides when the subprocesses of a stopping worker get the stop signal.

use std::sync::Arc;
use std::time::Duration;

use pando_node_guard::SparedProcesses;
use pando_node_host::threads::Pool;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Machine;

/// The time for a process to end, or to stop its subprocesses in its own order, before they get the signal. Most workers
/// are gone by then. The pause is at most a tenth of the grace period.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// Passes the stop signal down the worker's process group, but never while the worker handles a message.
pub async fn stop_subprocesses(
    machine: Arc<dyn Machine>,
    mut spared: SparedProcesses,
    mut is_handling: watch::Receiver<bool>,
    grace: Option<Duration>,
) {
    let pause = grace.map_or(LONGEST_PAUSE, |grace| LONGEST_PAUSE.min(grace / 10));
    // The channel closes when the run has ended.
    while is_handling.wait_for(|is_handling| !is_handling).await.is_ok() {
        match timeout(pause, is_handling.changed()).await {
            Ok(Ok(())) => continue,
            Ok(Err(_)) => return,
            Err(_) => {}
        }
        let machine = machine.clone();
        let signal = move || {
            machine
                .signal_next_level(&mut spared)
                .map(|has_more| has_more.then_some(spared))
        };
        match Pool::Work.blocking(signal).await {
            Ok(Some(rest)) => spared = rest,
            Ok(None) => return,
            Err(error) => {
                tracing::warn!(%error, "cannot send the stop signal to the subprocesses of a worker");
                return;
            }
        }
    }
}
