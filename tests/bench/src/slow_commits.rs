//! Counts the messages that a fast worker handles per log entry, if commits are slow.

use std::time::{Duration, Instant};

use pando_tests::cluster::{Cluster, Options, SHIPPED_LOGS};
use pando_tests::slow_disk;

use super::load::{LIMIT, Load, message, publish};
use super::measured::Measured;
use super::rows::Row;
use super::throughput::MESSAGES;

const SYNC: Duration = Duration::from_millis(50);
/// The count ends after this many entries, even if messages are left.
const MOST_ENTRIES: u64 = 300;

/// Counts from the first delivery on, so the entries in which the worker's buffer grows are included.
pub async fn run() -> Measured {
    let options = Options {
        logs: SHIPPED_LOGS,
        prefix: |_| slow_disk::preload(SYNC),
        ..Options::default()
    };
    let load = Load::on(Cluster::with(options).await, "", &[]).await;
    load.pause().await;
    publish(&load.producer(), (0..MESSAGES).map(|number| message("order", number))).await;
    let first_entry = load.cluster.status().await.applied;
    let end = Instant::now() + LIMIT;
    load.resume().await;
    loop {
        tokio::time::sleep(SYNC * 4).await;
        let done = load.row().await.done;
        let entries = load.cluster.status().await.applied - first_entry;
        if done == u64::from(MESSAGES) || entries >= MOST_ENTRIES {
            let mut measured = Measured::default();
            measured.put(Row::PerEntry, done as f64 / entries as f64);
            measured.notes.push(format!("{done} messages in {entries} entries"));
            return measured;
        }
        assert!(Instant::now() < end, "only {done} messages were handled");
    }
}
