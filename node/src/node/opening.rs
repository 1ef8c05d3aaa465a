//! Opens the TCP ports and the Raft files of a node.

use std::sync::Arc;

use anyhow::{Context, Result, bail};
use pando_node_consensus::raft::state_machine::StateMachine;
use pando_node_consensus::storage::StorageError;
use pando_node_consensus::storage::identity::{DataFolder, DataFolderError};
use pando_node_frontends::http::HttpPorts;
use pando_node_host::transport::node_port::NodeListener;

use super::healing;
use super::stop_requests::StopRequests;
use crate::resources::{Resources, listen, open_folder};
use crate::voter::VoterStorage;

pub struct Opened {
    pub tcp: NodeListener,
    pub web: Option<HttpPorts>,
    pub folder: Arc<DataFolder>,
    /// An agent has none.
    pub storage: Option<(VoterStorage, StateMachine)>,
}

/// If a file is damaged, this waits until the node may begin without its files. It listens for `requests` from then on.
pub async fn open(resources: &Resources, requests: &mut Option<StopRequests>) -> Result<Opened> {
    let damage = match open_intact(resources).await {
        Ok(opened) => return Ok(opened),
        Err(error) => damage_in(&error).ok_or(error)?,
    };
    let requests = match requests {
        Some(requests) => requests,
        None => requests.insert(StopRequests::of(resources)?),
    };
    tokio::select! {
        biased;
        moved = healing::move_aside_once_safe(resources, &damage) => moved?,
        why = requests.next() => bail!("{damage}; the node was told to stop ({why}) before it could rejoin"),
    }
    open_intact(resources).await
}

/// The ports come first, so that connections wait while a large state is loaded. An error closes them again.
async fn open_intact(resources: &Resources) -> Result<Opened> {
    let Resources { config, cluster, .. } = resources;
    let folder = Arc::new(open_folder(config, cluster).context("cannot use the data folder")?);
    let (tcp, web) = listen(config, cluster).await?;
    let mut storage = None;
    if config.takes_part() {
        storage = Some(VoterStorage::open(resources, &folder)?);
    }
    Ok(Opened {
        tcp,
        web,
        folder,
        storage,
    })
}

fn damage_in(error: &anyhow::Error) -> Option<String> {
    match error.downcast_ref::<StorageError>() {
        Some(error) => error.damage(),
        None => error.downcast_ref::<DataFolderError>()?.damage(),
    }
}
