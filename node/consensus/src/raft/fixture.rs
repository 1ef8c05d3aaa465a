//! Provides voters for unit tests, with the real log, state machine, network and service on loopback.
//! A test starts the task that it examines. Whole nodes run in the simulator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::old_voters::OldVoters;
use openraft::ServerState;
use pando_node_host::directory::Directory;
use pando_node_host::transport::Peers;
use pando_node_host::transport::fixture::{Cluster, LIMIT, Node};
use pando_protocol::added::OLDEST_LIVE_RULES;
use pando_protocol::ids::NodeName;
use pando_protocol::message::Channel;
use tempfile::TempDir;
use tokio::sync::watch;

use super::Raft;
use super::config::{RaftTimes, raft_config};
use super::network::{Deadlines, Network};
use super::service::Service;
use super::state_machine::{RULES, StateMachine};
use super::types::{RaftId, Voter};
use crate::control::Published;
use crate::storage::log::{LogOptions, LogStore};
use crate::storage::snapshot::SnapshotStore;

const TIMES: RaftTimes = RaftTimes {
    heartbeat: Duration::from_millis(100),
    election_min: Duration::from_millis(500),
    election_max: Duration::from_secs(1),
};

/// A Raft voter for tests. Its Raft id also sets its name and the version of the state machine's rules that it reports:
/// id 2 means the name `n2` and version 2.
pub(super) struct TestVoter {
    pub name: NodeName,
    pub address: String,
    pub raft: Raft,
    pub peers: Peers,
    pub service: Service,
    pub published: watch::Receiver<Published>,
    _folder: TempDir,
}

impl TestVoter {
    /// Starts a voter with an empty data folder. It accepts requests from `n1`.
    pub async fn start(cluster: &Cluster, id: RaftId) -> Self {
        Self::knowing(cluster, id, OLDEST_LIVE_RULES + u32::try_from(id).unwrap()).await
    }

    /// The same for a voter that reports this version of the rules.
    pub async fn knowing(cluster: &Cluster, id: RaftId, rules: u32) -> Self {
        let name: NodeName = format!("n{id}").parse().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let Node {
            address,
            mut streams,
            peers,
            ..
        } = cluster.node(name.as_str());
        let log = LogStore::open(&folder.path().join("log"), &LogOptions::default()).unwrap();
        let snapshots = SnapshotStore::open(folder.path()).unwrap();
        let (machine, published, _) = StateMachine::open(snapshots.clone(), RULES).unwrap();
        let config = Arc::new(raft_config("grove", &TIMES).validate().unwrap());
        let raft = Raft::new(id, config, network(&peers, published.clone()), log.clone(), machine)
            .await
            .unwrap();
        let service = Service {
            raft: raft.clone(),
            log,
            snapshots,
            own: name.clone(),
            directory: Directory::new([("n1".parse().unwrap(), "n1:1".into())].into()),
            evidence: Default::default(),
            rules,
            election: Default::default(),
        };
        let serving = service.clone();
        tokio::spawn(async move {
            while let Some(stream) = streams.recv().await {
                let service = serving.clone();
                tokio::spawn(async move {
                    match stream.channel {
                        Channel::RaftAppend => service.serve_append(stream).await,
                        _ => service.serve_call(stream).await,
                    }
                });
            }
        });
        Self {
            name,
            address,
            raft,
            peers,
            service,
            published,
            _folder: folder,
        }
    }

    /// A cluster of `N` voters, which the first one leads.
    pub async fn led_by_first<const N: usize>(cluster: &Cluster) -> [Self; N] {
        let mut voters = Vec::new();
        for id in 1..=N as RaftId {
            voters.push(Self::start(cluster, id).await);
        }
        // Keep the other voters from campaigning, which they might do on a busy machine.
        voters[1..]
            .iter()
            .for_each(|voter| voter.raft.runtime_config().elect(false));
        voters[0]
            .raft
            .initialize(BTreeMap::from_iter(voters.iter().map(Self::member)))
            .await
            .unwrap();
        voters[0]
            .raft
            .wait(Some(LIMIT))
            .state(ServerState::Leader, "n1 leads")
            .await
            .unwrap();
        for voter in &voters {
            voter
                .raft
                .wait(Some(LIMIT))
                .applied_index_at_least(Some(1), "the leader's first entry")
                .await
                .unwrap();
        }
        voters.try_into().ok().unwrap()
    }

    /// This voter's entry in a membership.
    pub fn member(&self) -> (RaftId, Voter) {
        (
            *self.raft.node_id(),
            Voter {
                name: Some(self.name.clone()),
                address: self.address.clone(),
            },
        )
    }
}

/// Creates Raft's network on this pool of connections.
pub(super) fn network(peers: &Peers, published: watch::Receiver<Published>) -> Network {
    let deadlines = Deadlines::of(TIMES.heartbeat, TIMES.election_max);
    Network {
        peers: peers.clone(),
        deadlines,
        election: Default::default(),
        progress: Default::default(),
        old_voters: OldVoters::new(published),
    }
}
