//! Keeps a voter from winning an election with the votes of releases that are too old to follow it.
//!
//! A leader's first command raises the rules to [`OLDEST_LIVE_RULES`], and a voter that does not know them then stops.
//! So while the rules are older, a candidate asks only the voters that know them. It leads only if those are a majority.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pando_node_host::transport::Peers;
use pando_protocol::added::{OLD_CLUSTER_ADVICE, OLDEST_LIVE_RULES};
use pando_protocol::ids::NodeName;
use tokio::sync::watch;

use super::introductions::introduce;
use crate::control::Published;

/// Decides which voters a candidate may ask for their vote.
#[derive(Debug, Clone)]
pub struct OldVoters {
    published: watch::Receiver<Published>,
    has_warned: Arc<AtomicBool>,
}

impl OldVoters {
    /// `published` is the state of this voter.
    pub fn new(published: watch::Receiver<Published>) -> Self {
        Self {
            published,
            has_warned: Arc::default(),
        }
    }

    /// Fails if the vote of this voter must not count.
    pub(super) async fn check(&self, peers: &Peers, name: &NodeName, address: &str) -> io::Result<()> {
        if self.published.borrow().cluster.head.rules >= OLDEST_LIVE_RULES
            || introduce(peers, name, address).await?.rules >= OLDEST_LIVE_RULES
        {
            return Ok(());
        }
        let why =
            format!("voter {name} runs a release before 0.10, so it cannot elect this node: {OLD_CLUSTER_ADVICE}");
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!("{why}");
        }
        Err(io::Error::other(why))
    }
}
