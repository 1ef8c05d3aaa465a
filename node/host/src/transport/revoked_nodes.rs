//! Holds the revoked certificates of nodes, as this node knows them.
//!
//! A node acts for others and takes part in Raft, so its whole connection is refused. The certificates of people and
//! programs are checked with each request instead.

use std::collections::BTreeMap;
use std::io;

use pando_client::identity::made_at;
use pando_protocol::ids::NodeName;
use pando_protocol::timestamp;
use tokio::sync::watch;

/// A shared handle to the revoked certificates of nodes. All times count milliseconds since the Unix epoch.
#[derive(Debug, Clone, Default)]
pub struct RevokedNodes(watch::Sender<Known>);

#[derive(Debug, Default)]
struct Known {
    index: u64,
    until: BTreeMap<NodeName, u64>,
}

impl RevokedNodes {
    /// Takes the list that holds at a Raft log index, unless a newer one is known.
    pub fn learn(&self, index: u64, until: BTreeMap<NodeName, u64>) {
        self.0.send_if_modified(|known| {
            let is_newer = index > known.index;
            if is_newer {
                *known = Known { index, until };
            }
            is_newer
        });
    }

    /// Refuses a certificate of `node` if it is revoked. `made` says when the certificate was made.
    pub fn check(&self, node: &NodeName, made: impl FnOnce() -> u64) -> Result<(), String> {
        let until = self.0.borrow().until.get(node).copied();
        let Some(until) = until.filter(|until| made() <= *until) else {
            return Ok(());
        };
        Err(format!(
            "the certificate of node {node} was revoked at {}: to let it join again, give it a new one with `pando setup`",
            timestamp::to_second(until)
        ))
    }

    /// Works like [`Self::check`], for the other side of a TLS connection over TCP.
    pub fn check_tls(&self, node: &NodeName, session: &rustls::CommonState) -> io::Result<()> {
        self.check(node, || made_at(session.peer_certificates().unwrap_or_default()))
            .map_err(|why| io::Error::new(io::ErrorKind::PermissionDenied, why))
    }

    /// Waits until [`Self::check`] fails, and returns the reason.
    pub(super) async fn until_revoked(&self, node: &NodeName, made: impl Fn() -> u64) -> String {
        let mut changes = self.0.subscribe();
        loop {
            if let Err(why) = self.check(node, &made) {
                return why;
            }
            // This handle is a sender, so the channel stays open.
            _ = changes.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use pando_client::quic;
    use tokio::time::timeout;

    use super::*;
    use crate::transport::Lane;
    use crate::transport::fixture::{Cluster, LIMIT};

    #[test]
    fn the_newest_revocation_list_decides_and_a_later_certificate_is_accepted() {
        let revoked = RevokedNodes::default();
        let node = "n4".parse::<NodeName>().unwrap();
        for (index, until) in [(5, 900), (7, 300), (6, 900)] {
            revoked.learn(index, [(node.clone(), until)].into());
        }
        assert_eq!(
            [300, 301].map(|made| revoked.check(&node, || made).is_ok()),
            [false, true]
        );
    }

    #[tokio::test]
    async fn a_revoked_node_loses_its_open_connection_and_is_not_dialled() {
        let cluster = Cluster::new("grove");
        let own = cluster.node("n1");
        let gone = cluster.node("n4");
        let [n1, n4] = ["n1", "n4"].map(|name| name.parse::<NodeName>().unwrap());
        let open = gone
            .peers
            .connection(Lane::Call, &n1, &own.address, LIMIT)
            .await
            .unwrap();
        own.peers
            .credentials()
            .revoked_nodes()
            .learn(1, [(n4.clone(), pando_protocol::human::now())].into());
        assert!(quic::describe(&timeout(LIMIT, open.closed()).await.unwrap()).contains("n4 was revoked"));
        let dialled = own.peers.connection(Lane::Call, &n4, &gone.address, LIMIT).await;
        assert!(dialled.unwrap_err().to_string().contains("n4 was revoked"));
    }
}
