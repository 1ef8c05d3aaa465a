//! Finds the voters that do not answer, for `pando status` in a cluster without a leader.

use std::io::ErrorKind;
use std::time::Duration;

use futures_util::future::join_all;
use pando_node_consensus::troubles::TroubleKind;
use pando_node_host::peer::PeerCall;
use pando_protocol::ids::NodeName;
use pando_protocol::trouble::Trouble;

use super::ProblemKind;
use crate::Api;

/// A voter has this long to answer. The client waits meanwhile.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
const ADVICE: &str = "a leader needs a majority of the voters; start this one, or repair the network to it";

impl Api {
    /// Asks all other voters at once, and returns one trouble for each that does not answer.
    pub(crate) async fn silent_voters(&self) -> Vec<Trouble> {
        let mut voters = self.directory.voters();
        // A damaged voter answers nobody while it waits, and reports that itself.
        for trouble in self.troubles.all() {
            if TroubleKind::of(&trouble) == Some(TroubleKind::VoterDamaged) {
                voters.remove(&trouble.node);
            }
        }
        let others = voters.iter().filter(|(name, _)| **name != self.own);
        join_all(others.map(|(name, address)| self.silence_of(name, address)))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    async fn silence_of(&self, name: &NodeName, address: &str) -> Option<Trouble> {
        let ask = || self.peers.ask(name, address, &PeerCall::Clock, ANSWER_LIMIT);
        let mut error = ask().await.err()?;
        if error.kind() == ErrorKind::ConnectionReset {
            error = ask().await.err()?; // The old connection to a dead voter may just have timed out.
        }
        // Any other error is a reaction of the voter.
        matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::ConnectionRefused).then(|| {
            let message = format!("the voter {name} at {address} does not answer {}", self.own);
            Trouble::new(ProblemKind::VoterSilent.as_str(), name.clone(), message, ADVICE)
        })
    }
}
