//! Sends obituaries over the simulated network. The shipped sender blocks its thread, so it cannot run here.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use anyhow::Result;
use pando_client::identity::Identity;
use pando_client::tls;
use pando_node_guard::messages::{Configuration, VoterAddress};
use pando_node_host::transport::liveness::{FirstMessage, read_frame};
use pando_protocol::codec;
use pando_protocol::ids::SessionId;
use pando_protocol::session::{Obituary, ObituaryReply};
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use crate::network::tcp;
use crate::surroundings::trace;

/// Tells the voters in turn that nothing is left of these sessions.
pub async fn send(machine: usize, configuration: Configuration, sessions: Vec<SessionId>) {
    let identity = Identity::load(OsStr::from_bytes(&configuration.identity).as_ref()).expect("the node's identity");
    for session in sessions {
        let obituary = Obituary {
            node: configuration.node.clone(),
            session,
            how: "its process died".into(),
        };
        let attempts = async {
            loop {
                for voter in &configuration.voters {
                    let reply = timeout(Duration::from_millis(500), ask(machine, &identity, voter, &obituary)).await;
                    if let Ok(Ok(reply @ (ObituaryReply::Recorded | ObituaryReply::Refused))) = reply {
                        return reply;
                    }
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        let reply = timeout(configuration.obituary_limit, attempts).await.ok();
        trace(format!(
            "n{}: the obituary of session {session} got {reply:?}",
            machine + 1
        ));
    }
}

async fn ask(machine: usize, identity: &Identity, voter: &VoterAddress, obituary: &Obituary) -> Result<ObituaryReply> {
    let socket = tcp::connect(machine, voter.address.parse()?).await?;
    let name = identity.server_name(&voter.name).try_into()?;
    let mut stream = TlsConnector::from(tls::client(identity)).connect(name, socket).await?;
    stream
        .write_all(&codec::frame(&FirstMessage::Obituary(obituary.clone()))?)
        .await?;
    stream.flush().await?;
    Ok(read_frame(&mut stream).await?)
}
