//! Remembers the processes that were refused a session because another process runs under their node name.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pando_protocol::ids::NodeName;
use tokio::time::Instant;

/// A refused voter exits within seconds. It is remembered for this long, so that an operator can still see it.
const REMEMBERED_FOR: Duration = Duration::from_secs(600);

/// The last refusal for each name. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct RefusedTwins(Arc<Mutex<Refusals>>);

type Refusals = BTreeMap<NodeName, (Instant, String)>;

impl RefusedTwins {
    /// Notes that a second process under the name `node` was refused. `address` is the one that it advertises.
    pub fn note(&self, node: &NodeName, address: &str, pid: u32) {
        let message = format!("a second process has tried to run as {node} ({address}, pid {pid}), and was refused");
        self.lock().insert(node.clone(), (Instant::now(), message));
    }

    /// The names of the recent twins, each with a message.
    pub fn recent(&self) -> Vec<(NodeName, String)> {
        let mut refusals = self.lock();
        refusals.retain(|_, (at, _)| at.elapsed() < REMEMBERED_FOR);
        refusals
            .iter()
            .map(|(node, (_, message))| (node.clone(), message.clone()))
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, Refusals> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
