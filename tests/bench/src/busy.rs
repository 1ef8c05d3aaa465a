//! Checks that no node counts as dead while other processes keep every core busy.

use std::time::{Duration, Instant};

use pando_protocol::view::NodeRow;

use super::measured::Measured;
use super::rows::Row;
use pando_tests::cluster::sleepers;
use pando_tests::overload::BusyLoop;

const LOOK_EVERY: Duration = Duration::from_secs(5);

/// As many busy loops as there are cores, of the same priority.
pub async fn run(time: Duration) -> Measured {
    let cluster = super::cluster().await;
    cluster.bring_up(&sleepers("name = \"t\"", &["a", "b", "c"])).await;
    let (losses, term) = (losses(&cluster.node_rows().await), cluster.status().await.term);
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    let loops: Vec<BusyLoop> = (0..cores).map(|_| BusyLoop::start()).collect();
    let (end, mut slowest) = (Instant::now() + time, Duration::ZERO);
    while Instant::now() < end {
        tokio::time::sleep(LOOK_EVERY).await;
        let asked = Instant::now();
        cluster.tree().await;
        slowest = slowest.max(asked.elapsed());
    }
    drop(loops);
    let mut measured = Measured::default();
    let lost = self::losses(&cluster.node_rows().await) - losses;
    measured.put(Row::BusyLosses, lost as f64);
    measured.put(Row::BusyElections, (cluster.status().await.term - term) as f64);
    measured
        .notes
        .push(format!("the slowest answer took {:.0} ms", slowest.as_secs_f64() * 1e3));
    measured
}

fn losses(rows: &[NodeRow]) -> u64 {
    rows.iter().map(|row| row.losses).sum()
}
