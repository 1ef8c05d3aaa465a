//! Counts how often a commit makes the disk flush its cache.
//!
//! The cluster has one voter, because the kernel merges the flushes of voters that share a disk. The kernel counts per
//! disk, so nothing else may sync files there.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use pando_protocol::message::Change;
use pando_tests::cluster::{Cluster, Options, SHIPPED_LOGS, path};

use super::load::{LIMIT, Load, MAILBOX, message};
use super::measured::Measured;
use super::rows::Row;

const COMMANDS: u32 = 2_000;
/// The position of the completed flushes among the counters of a block device.
const FLUSH_COUNTER: usize = 15;

/// Sends one command after the other.
pub async fn run() -> Measured {
    let cluster = Cluster::with(Options {
        voters: 1,
        logs: SHIPPED_LOGS,
        ..Options::default()
    })
    .await;
    let load = Load::on(cluster, "", &[]).await;
    load.pause().await;
    let first_entry = load.cluster.status().await.applied;
    let before = flushes(load.cluster.folder());
    for number in 0..COMMANDS {
        let change = Change::send(path(MAILBOX), vec![message("order", number)], None);
        load.client
            .change(change, LIMIT)
            .await
            .unwrap_or_else(|error| panic!("a command: {error}"));
    }
    let after = flushes(load.cluster.folder());
    let entries = load.cluster.status().await.applied - first_entry;
    let mut measured = Measured::default();
    match before.zip(after).map(|(before, after)| after - before) {
        None | Some(0) => measured
            .notes
            .push("the disk of TMPDIR reports no flushes: choose another one".into()),
        Some(count) => {
            measured.put(Row::Flushes, count as f64 / entries as f64);
            measured.notes.push(format!("{count} flushes for {entries} entries"));
        }
    }
    measured
}

/// The flushes that the disk of this folder has completed, if the kernel counts them.
fn flushes(folder: &Path) -> Option<u64> {
    let number = fs::metadata(folder).ok()?.dev();
    let mut device = PathBuf::from(format!(
        "/sys/dev/block/{}:{}",
        rustix::fs::major(number),
        rustix::fs::minor(number)
    ));
    if device.join("partition").exists() {
        device.push("..");
    }
    fs::read_to_string(device.join("stat"))
        .ok()?
        .split_whitespace()
        .nth(FLUSH_COUNTER)?
        .parse()
        .ok()
}
