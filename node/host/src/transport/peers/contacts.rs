//! Reconnects at once to a node that has made contact, because it may have just restarted.
//!
//! Otherwise a dial or its pause could last for most of a second. An idle connection to the former process would be
//! found dead only by its next user, such as an election.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt;
use pando_protocol::ids::NodeName;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{DialState, Lane, Peers};

/// The signal of contacts for each node that was ever dialled.
#[derive(Debug, Default)]
pub(super) struct ContactSignals(Mutex<HashMap<NodeName, watch::Sender<()>>>);

impl ContactSignals {
    fn lock(&self) -> MutexGuard<'_, HashMap<NodeName, watch::Sender<()>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The contacts that one node makes after this value was created.
#[derive(Debug)]
pub struct Contacts(watch::Receiver<()>);

impl Contacts {
    /// Waits for a contact. It returns at once if one has happened since the last call.
    pub async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl Peers {
    /// Subscribes to the contacts of a node.
    pub fn contacts(&self, name: &NodeName) -> Contacts {
        Contacts(self.0.contacts.lock().entry(name.clone()).or_default().subscribe())
    }

    /// Notes that a node has just reached this one. This ends the pauses of its dials, and tests its connections.
    pub fn note_contact(&self, name: &NodeName) {
        for lane in Lane::ALL {
            match self.slots().get_mut(&(lane, name.clone())).map(|slot| &mut slot.state) {
                // A living peer ignores an empty stream. A new process answers it with a stateless reset.
                Some(DialState::Up(connection)) => drop(connection.open_bi().now_or_never()),
                Some(DialState::BackingOff { until, .. }) => *until = Instant::now(),
                Some(DialState::Dialling(_)) | None => {}
            }
        }
        if let Some(signal) = self.0.contacts.lock().get(name) {
            signal.send_replace(());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::transport::fixture::{Cluster, LIMIT};

    #[tokio::test]
    async fn contact_from_a_node_ends_the_reconnect_backoff_for_that_node_only() {
        let cluster = Cluster::new("grove");
        let near = cluster.node("n1").peers;
        let far = cluster.node("n2");
        let name: NodeName = "n2".parse().unwrap();
        let connect = async || near.connection(Lane::Raft, &name, &far.address, LIMIT).await;
        connect().await.unwrap();
        near.slots().get_mut(&(Lane::Raft, name.clone())).unwrap().state = DialState::BackingOff {
            until: Instant::now() + Duration::from_secs(3_600),
            why: "it was down".into(),
        };
        let mut contacts = near.contacts(&name);

        near.note_contact(&"n3".parse().unwrap());
        assert!(connect().await.is_err());
        assert_eq!(contacts.next().now_or_never(), None);

        near.note_contact(&name);
        let connection = connect().await.unwrap();
        assert_eq!(contacts.next().now_or_never(), Some(()));

        near.note_contact(&name);
        assert!(near.round_trip(Lane::Raft, &name, &far.address, LIMIT).await);
        assert_eq!(connect().await.unwrap().stable_id(), connection.stable_id());
    }
}
