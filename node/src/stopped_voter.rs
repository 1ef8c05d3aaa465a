//! Reads the state from the data folder of a stopped voter, and changes none of its files.
#![allow(clippy::disallowed_methods, reason = "no node runs")]

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::{fs, io};

use anyhow::{Context, Result};
use pando_node_consensus::storage::log::{LogOptions, LogStore};
use pando_node_consensus::storage::snapshot::SnapshotStore;
use pando_node_consensus::survivor::SurvivingState;
use pando_supervision::Cluster;

/// Reads the state of the voter `node` from `data`. Opening a log or a snapshot repairs what a crash has left, so this
/// works on a temporary copy in the folder `room`.
pub async fn read_state(node: &str, data: &Path, room: &Path) -> Result<SurvivingState> {
    let scratch = tempfile::Builder::new()
        .prefix(".pando-log-")
        .permissions(PermissionsExt::from_mode(0o700))
        .tempdir_in(room)?;
    let state = read_copy(node, data, scratch.path()).await;
    state.with_context(|| format!("cannot read the temporary copy of {}", data.display()))
}

async fn read_copy(node: &str, data: &Path, scratch: &Path) -> Result<SurvivingState> {
    fs::create_dir(scratch.join("log"))?;
    for entry in fs::read_dir(data.join("log"))? {
        let entry = entry?;
        let mut copy = fs::File::create(scratch.join("log").join(entry.file_name()))?;
        io::copy(&mut fs::File::open(entry.path())?, &mut copy)?;
    }
    // The snapshot is only read. If there is none, the link leads nowhere and counts as missing.
    std::os::unix::fs::symlink(std::path::absolute(data.join("snapshot"))?, scratch.join("snapshot"))?;
    let (applied, cluster) = match SnapshotStore::open(scratch)?.current() {
        Some(snapshot) => snapshot.read().map(|(header, cluster)| (header.applied, cluster))?,
        None => (None, Cluster::default()),
    };
    let log = LogStore::open(&scratch.join("log"), &LogOptions::default())?;
    log.ensure_follows(applied.map(|applied| applied.index))?;
    SurvivingState::of(node, cluster, applied, log).await
}
