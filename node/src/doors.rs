//! Decides which part of the node serves a stream, and on which threads.

use std::sync::Arc;

use pando_protocol::client::quic::Purpose;
use pando_protocol::message::Channel;
use tokio_util::sync::CancellationToken;

use crate::api::{NodeApi, may_open};
use crate::control::Control;
use crate::sessions::{self, KeeperHandle};
use crate::threads::Pool;
use crate::transport::server::Streams;
use crate::transport::{IncomingStream, detour};
use crate::voter::NodeService;
use crate::web::Dashboard;

/// The parts that serve streams.
pub struct Doors {
    /// Serves clients, and requests of other nodes.
    pub api: Arc<NodeApi>,
    /// Serves the web page.
    pub dashboard: Arc<Dashboard>,
    /// Serves Raft. An agent has none.
    pub service: Option<NodeService>,
    /// Serves runners. An agent has none.
    pub sessions: Option<(Control, KeeperHandle)>,
    /// Ends the sessions.
    pub stop: CancellationToken,
}

impl Streams for Arc<Doors> {
    async fn serve(&self, mut stream: IncomingStream) {
        if !may_open(stream.peer.role, stream.channel) {
            tracing::warn!(peer = %stream.peer, channel = ?stream.channel, "refused: the caller's role may not open this channel");
            return;
        }
        if stream.channel == Channel::Forward && self.sessions.is_some() {
            let peer = stream.peer.clone();
            match Box::pin(detour::serve(stream, &self.api.peers, &self.api.directory)).await {
                Ok(Some(arrived)) => stream = arrived,
                Ok(None) => return,
                Err(error) => return tracing::debug!(%peer, %error, "a forwarded stream ended"),
            }
        }
        let is_on_main_thread = stream.purpose.is_some_and(Purpose::is_urgent);
        let is_urgent = matches!(stream.channel, Channel::Lease | Channel::RaftAppend | Channel::RaftCall);
        let serving = Box::pin(self.clone().pass(stream));
        if is_on_main_thread && !is_urgent { Pool::Work.run(serving).await } else { serving.await }
    }
}

impl Doors {
    async fn pass(self: Arc<Self>, stream: IncomingStream) {
        match stream.channel {
            Channel::Client => self.api.clone().serve_client(stream).await,
            Channel::Page => Box::pin(self.dashboard.serve_stream(stream)).await,
            Channel::Peer if self.api.knows(&stream.peer.name) => self.api.clone().serve_peer(stream).await,
            Channel::Peer => {
                tracing::warn!(peer = %stream.peer, "refused: the calling node has no session and is not a voter");
            }
            Channel::Session | Channel::Lease | Channel::Mail => {
                if let Some((control, keeper)) = self.sessions.clone() {
                    sessions::serve(stream, control, keeper, self.stop.clone()).await;
                }
            }
            // Only voters forward.
            Channel::Forward => {}
            Channel::RaftAppend | Channel::RaftCall => {
                if let Some(service) = &self.service {
                    serve_raft(service, stream).await;
                }
            }
        }
    }
}

async fn serve_raft(service: &NodeService, stream: IncomingStream) {
    let (peer, is_append) = (stream.peer.clone(), stream.channel == Channel::RaftAppend);
    let served = if is_append { service.serve_append(stream).await } else { service.serve_call(stream).await };
    if let Err(error) = served {
        tracing::debug!(%peer, %error, "a raft stream ended");
    }
}
