//! Questions between nodes that are for nobody's Raft id: who are you, and the word that a cluster exists.

use std::io;
use std::time::Duration;

use pando_protocol::ids::NodeName;
use pando_protocol::message::Channel;

use super::wire::{Answer, Envelope, Introduction, Request};
use crate::transport::peers::{Lane, Peers};

/// Time for one question.
const LIMIT: Duration = Duration::from_secs(1);

/// The way to other nodes for such questions: the network, or one that a test plays on virtual time.
pub trait Neighbours: Clone + Send + Sync + 'static {
    /// Asks the node `name` at `address` (`host:port`), within a second.
    ///
    /// # Errors
    /// What kept it from answering.
    fn question(
        &self,
        name: &NodeName,
        address: &str,
        request: Request,
    ) -> impl Future<Output = io::Result<Answer>> + Send;

    /// Asks who answers as `name` at exactly this address. A [`Self::question`] also tries the node's other addresses.
    ///
    /// # Errors
    /// What kept it from answering.
    fn probe(&self, name: &NodeName, address: &str) -> impl Future<Output = io::Result<Introduction>> + Send {
        introduce(self, name, address)
    }

    /// The address that a node advertises, if it has said so.
    fn advertised(&self, _name: &NodeName) -> Option<String> {
        None
    }
}

impl Neighbours for Peers {
    async fn question(&self, name: &NodeName, address: &str, request: Request) -> io::Result<Answer> {
        let envelope = Envelope { to: None, request };
        let answer: Result<Answer, String> =
            self.call(Lane::Session, Channel::RaftCall, name, address, &envelope, LIMIT).await?;
        answer.map_err(io::Error::other)
    }

    async fn probe(&self, name: &NodeName, address: &str) -> io::Result<Introduction> {
        let envelope = Envelope { to: None, request: Request::WhoAreYou };
        let answer: Result<Answer, String> =
            self.call(Lane::Probe, Channel::RaftCall, name, address, &envelope, LIMIT).await?;
        introduction(answer.map_err(io::Error::other)?)
    }

    fn advertised(&self, name: &NodeName) -> Option<String> {
        self.affiliation().advertised(name)
    }
}

/// Asks a node who it is.
///
/// # Errors
/// What kept it from answering.
pub(super) async fn introduce(
    neighbours: &impl Neighbours,
    name: &NodeName,
    address: &str,
) -> io::Result<Introduction> {
    introduction(neighbours.question(name, address, Request::WhoAreYou).await?)
}

fn introduction(answer: Answer) -> io::Result<Introduction> {
    match answer {
        Answer::IAm(introduction) => Ok(introduction),
        other => {
            Err(io::Error::new(io::ErrorKind::InvalidData, format!("the answer does not match the request: {other:?}")))
        }
    }
}

/// Asks a node who it is, for taking it in: one counts as empty whose log is only what an addition left that came to nothing.
///
/// # Errors
/// What kept it from answering.
pub(super) async fn meet(neighbours: &impl Neighbours, name: &NodeName, address: &str) -> io::Result<Introduction> {
    let mut met = introduce(neighbours, name, address).await?;
    if met.initialised {
        let asked = neighbours.question(name, address, Request::HaveYouTakenPart).await;
        // A program that does not know the question leaves it open, and its log counts.
        met.initialised = !matches!(asked, Ok(Answer::TakenPart(false)));
    }
    Ok(met)
}
