//! Sends the Raft requests that work without knowing the receiver's Raft id.
//! They ask a node for its name and id, or announce that a cluster exists.

use std::io;
use std::time::Duration;

use pando_node_host::transport::peers::{Lane, Peers};
use pando_protocol::ids::NodeName;
use pando_protocol::message::Channel;

use super::wire::{Answer, Envelope, Introduction, Request};

/// The time limit for one request.
const LIMIT: Duration = Duration::from_secs(1);

/// Sends a request to the node `name` at `address` (`host:port`), or at another of its addresses.
pub(super) async fn send_request(
    peers: &Peers,
    name: &NodeName,
    address: &str,
    request: Request,
) -> io::Result<Answer> {
    call(peers, Lane::Session, name, address, request).await
}

/// Asks a node for its name, its Raft id and the newest version of the state machine's rules that it knows.
pub(super) async fn introduce(peers: &Peers, name: &NodeName, address: &str) -> io::Result<Introduction> {
    introduction(send_request(peers, name, address, Request::WhoAreYou).await?)
}

/// Asks a node for its name and Raft id like [`introduce`], but tries only `address`, and no other known address of the
/// node.
pub(super) async fn identify(peers: &Peers, name: &NodeName, address: &str) -> io::Result<Introduction> {
    introduction(call(peers, Lane::ExactAddress, name, address, Request::WhoAreYou).await?)
}

/// Asks a node that is about to be added to the Raft group for its name, Raft id and supported version.
///
/// In the result, `initialised` is false if the node was never a committed member, even if it has log entries. Such
/// entries come from an unfinished attempt to add it, and must not block another attempt.
pub(super) async fn introduce_new_member(peers: &Peers, name: &NodeName, address: &str) -> io::Result<Introduction> {
    let mut introduced = introduce(peers, name, address).await?;
    if introduced.initialised {
        let asked = send_request(peers, name, address, Request::HaveYouTakenPart).await;
        // Treat the node as empty only if it answers that it was never a committed Raft member.
        introduced.initialised = !matches!(asked, Ok(Answer::TakenPart(false)));
    }
    Ok(introduced)
}

async fn call(peers: &Peers, lane: Lane, name: &NodeName, address: &str, request: Request) -> io::Result<Answer> {
    let envelope = Envelope { to: None, request };
    let answer: Result<Answer, String> = peers
        .call(lane, Channel::RaftCall, name, address, &envelope, LIMIT)
        .await?;
    answer.map_err(io::Error::other)
}

fn introduction(answer: Answer) -> io::Result<Introduction> {
    match answer {
        Answer::IAm(introduction) => Ok(introduction),
        other => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the answer does not match the request: {other:?}"),
        )),
    }
}
