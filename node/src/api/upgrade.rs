//! Passes a request for an upgrade on to the node that it is about.

use std::io::ErrorKind;
use std::time::Duration;

use openraft::AsyncRuntime;
use pando_protocol::ids::NodeName;
use pando_protocol::message::{Answer, Reply};
use pando_protocol::rejection::Rejection;

use super::Api;
use crate::peer::{OtherNodes, PeerAnswer, PeerCall};
use crate::upgrade::{self, CHECK_LIMIT};

/// The time for the way to the node and back.
const TRAVEL: Duration = Duration::from_secs(2);

impl<R: AsyncRuntime, N: OtherNodes> Api<R, N> {
    pub(super) async fn upgrade(&self, node: NodeName, restart: bool) -> Answer {
        if node == self.own {
            return self.upgrade_here(restart).await;
        }
        let known = self.control.as_ref().and_then(|control| control.cluster().nodes.get(&node).cloned());
        let known = known.ok_or_else(|| Rejection::NoSuchNode(node.clone()))?;
        match self.peers.ask(&node, &known.address, &PeerCall::Upgrade { restart }, CHECK_LIMIT + TRAVEL).await {
            Ok(PeerAnswer::Led(answer)) => answer,
            Err(error) if !restart || error.kind() == ErrorKind::ConnectionRefused => {
                let why = format!("does not answer at {}: {error}; check that it is running", known.address);
                Err(Rejection::WrongNodeState { node, why })
            }
            Ok(_) | Err(_) => Err(Rejection::Unknown),
        }
    }

    pub(super) async fn upgrade_here(&self, restart: bool) -> Answer {
        let refusal = |why| Rejection::WrongNodeState { node: self.own.clone(), why };
        upgrade::prepare(restart).await.map(Reply::Installed).map_err(refusal)
    }
}
