//! Sends the troubles that this node has found to the voters. A node without troubles sends nothing.

use std::io;

use futures_util::future::join_all;
use pando_node_host::directory::Directory;
use pando_node_host::peer::{PeerAnswer, PeerCall};
use pando_node_host::transport::{Lane, Peers, detour};
use pando_protocol::ids::NodeName;
use pando_protocol::message::Channel;
use tokio::time::timeout;

use super::{REPORT_LIFETIME, Troubles};

/// Sends this node's troubles to the voters whenever one begins or ends, and regularly while any lasts. It never
/// returns.
pub async fn report(own: NodeName, troubles: Troubles, peers: Peers, directory: Directory) {
    let mut changes = troubles.found.subscribe();
    let pause = REPORT_LIFETIME / 3;
    changes.mark_changed();
    let mut has_reported = false;
    loop {
        if has_reported {
            _ = timeout(pause, changes.changed()).await;
        } else {
            _ = changes.changed().await;
        }
        let found = troubles.own();
        if !std::mem::replace(&mut has_reported, !found.is_empty()) && found.is_empty() {
            continue;
        }
        let call = PeerCall::Troubles(found);
        let voters = directory.voters();
        let send = async |voter: &NodeName, address: &str| -> io::Result<PeerAnswer> {
            let via = troubles.detours.via(voter).and_then(|via| voters.get_key_value(&via));
            let (mut writer, mut reader) = match via {
                Some((via, address)) => detour::open(&peers, (via, address), voter, Channel::Peer, pause).await?,
                None => peers.open(Lane::Session, Channel::Peer, voter, address, pause).await?,
            };
            writer.send(&call).await?;
            writer.finish();
            Ok(reader.expect_answer().await?)
        };
        let others = voters.iter().filter(|(voter, _)| **voter != own);
        join_all(others.map(|(voter, address)| timeout(pause / 2, send(voter, address)))).await;
    }
}
