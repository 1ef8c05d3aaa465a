//! Wakes the leader's tasks that serve a node only if a log entry concerns that node.
//! If every entry woke the tasks of all nodes, its cost would grow with the size of the cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use pando_protocol::ids::NodeName;
use tokio::sync::watch;

use super::Control;

/// One change notification for each node that is connected to this voter. It fires when a log entry concerns that node.
/// Clones share the notifications.
#[derive(Debug, Clone, Default)]
pub struct NodeChanges(Arc<Mutex<BTreeMap<NodeName, watch::Sender<()>>>>);

impl NodeChanges {
    /// Subscribes to the changes that concern `node`. While this voter leads, it wakes the receiver if that node, its
    /// sessions, the version of the state machine's rules, the lease, the Raft members or the revoked nodes change.
    /// Subscribe before you read the state, so that no change is missed.
    pub fn subscribe(&self, node: &NodeName) -> watch::Receiver<()> {
        let mut signals = self.signals();
        if !signals.contains_key(node) {
            signals.retain(|_, signal| !signal.is_closed());
        }
        signals.entry(node.clone()).or_default().subscribe()
    }

    fn signals(&self) -> MutexGuard<'_, BTreeMap<NodeName, watch::Sender<()>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Control {
    /// Watches the replicated state while this node leads, and wakes the [`NodeChanges`] subscribers of each node that
    /// has changed. It returns when Raft has stopped.
    pub async fn signal_node_changes(mut self) {
        let mut last_nodes = OrdMap::new();
        let mut last_common = None;
        while let Ok(epoch) = self.leadership.wait_for(|now| now.leads).await.map(|now| now.epoch) {
            let (nodes, common) = {
                let now = self.published.borrow_and_update();
                let head = &now.cluster.head;
                (
                    now.cluster.nodes.clone(),
                    (
                        epoch,
                        head.rules,
                        head.grown_lease,
                        *now.membership.log_id(),
                        head.revoked_nodes.clone(),
                    ),
                )
            };
            if last_common.replace(common) == last_common {
                let signals = self.node_changes.signals();
                let changed = last_nodes.diff(&nodes).map(|item| match item {
                    DiffItem::Add(name, _) | DiffItem::Remove(name, _) | DiffItem::Update { new: (name, _), .. } => {
                        name
                    }
                });
                changed
                    .filter_map(|name| signals.get(name))
                    .for_each(|signal| signal.send_replace(()));
            } else {
                self.node_changes
                    .signals()
                    .values()
                    .for_each(|signal| signal.send_replace(()));
            }
            last_nodes = nodes;
            if self.published.changed().await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pando_supervision::Command;

    use crate::sessions::fixture::{FakeControlPlane, node, request, simulated};

    #[test]
    fn an_entry_wakes_only_the_nodes_that_it_concerns() {
        simulated(async {
            let control = FakeControlPlane::start().control;
            let mut signals = [node(), "n2".parse().unwrap()].map(|name| control.node_changes.subscribe(&name));
            let mut woken_by = async |command| {
                control.propose(command).await.unwrap().unwrap();
                tokio::time::sleep(Duration::from_millis(1)).await;
                signals
                    .each_mut()
                    .map(|signal| signal.borrow_and_update().has_changed())
            };
            assert_eq!(woken_by(Command::Tick).await, [true, true], "a leadership has begun");
            assert_eq!(woken_by(Command::Tick).await, [false, false]);
            assert_eq!(woken_by(Command::GrantSession(request(1))).await, [true, false]);
            assert_eq!(woken_by(Command::RaiseRules(2)).await, [true, true]);
        });
    }
}
