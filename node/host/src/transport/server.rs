//! Accepts QUIC connections and dispatches their streams, each with the verified name of its peer.
//!
//! ```text
//!   endpoint ──► handshake (own task, deadline) ──► peer named? ──► streams (own task each) ──► their handlers
//! ```
//!
//! The server reads only the first byte of a stream, and leaves permissions to the code that serves it. It does not
//! pass on the streams of a node of another cluster. See `id_exchange`.

use std::time::Duration;

use pando_client::frames::{FrameError, FrameReader, FrameWriter};
use pando_client::identity::{Identity, PeerName, peer_made_at};
use pando_client::quic::{self, CloseCode, Purpose, Tuning};
use pando_protocol::message::Channel;
use pando_protocol::session::MAX_STORED_LEASE;
use quinn::{Connection, ConnectionError, Endpoint, Incoming, TransportErrorCode};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, debug, debug_span, info};

use super::Credentials;
use super::cluster_id_check::ConnectionEnds;
use super::handshake_limits::{HandshakeLimiter, HandshakePermit, SessionPacer};
use super::id_exchange::{self, PeerCluster};
use crate::threads::Pool;

/// A stream that a peer opened, after its channel byte.
#[derive(Debug)]
pub struct IncomingStream {
    /// The peer that opened the stream, according to its verified certificate. That certificate always names this
    /// cluster.
    pub peer: PeerName,
    /// The channel of the stream.
    pub channel: Channel,
    /// The purpose that the peer stated for its connection.
    pub purpose: Purpose,
    /// Reads the frames from the peer.
    pub reader: FrameReader,
    /// Writes frames to the peer.
    pub writer: FrameWriter,
    /// The connection of the stream.
    pub connection: Connection,
}

/// Serves the streams that peers open.
pub trait Streams: Clone + Send + Sync + 'static {
    /// Serves one stream to its end.
    fn serve(&self, stream: IncomingStream) -> impl Future<Output = ()> + Send;
}

/// A queue of streams. While it is full, streams wait in their connections.
impl Streams for mpsc::Sender<IncomingStream> {
    async fn serve(&self, stream: IncomingStream) {
        // If nobody takes streams any more, this one is dropped, and the peer sees that.
        _ = self.send(stream).await;
    }
}

/// Accepts connections until `stop`, then closes the endpoint with a reason and waits for its tasks. That also closes
/// the connections that this node has dialled, so finish all calls to peers before you cancel `stop`.
///
/// Each stream is served in a task of its own, on the threads of its connection.
pub async fn serve(
    endpoint: Endpoint,
    credentials: Credentials,
    tuning: Tuning,
    streams: impl Streams,
    stop: CancellationToken,
) {
    let tasks = TaskTracker::new();
    let server = Server {
        credentials,
        tuning,
        streams,
        stop: stop.clone(),
        tasks: tasks.clone(),
    };
    let handshakes = HandshakeLimiter::default();
    let mut pacer = SessionPacer::default();
    loop {
        let incoming = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            incoming = endpoint.accept() => incoming,
        };
        let Some(incoming) = incoming else { break };
        let Some((incoming, permit)) = handshakes.admit(incoming) else {
            continue;
        };
        let purpose = Purpose::of(&incoming);
        let wait = if purpose == Purpose::Session {
            pacer.take(Instant::now())
        } else {
            Some(Duration::ZERO)
        };
        let Some(wait) = wait else {
            // QUIC repeats the packet. After a refusal, the runner would look for a detour at once.
            incoming.ignore();
            continue;
        };
        let span = debug_span!("connection", peer = %incoming.remote_address());
        // Quinn drives a connection on the runtime that accepts it.
        let is_urgent = purpose.is_urgent();
        let threads = if is_urgent {
            Handle::current()
        } else {
            Pool::Work.handle()
        };
        tasks.spawn_on(
            server.clone().connection(incoming, permit, wait).instrument(span),
            &threads,
        );
    }
    endpoint.close((CloseCode::Stopping as u32).into(), STOPPING.as_bytes());
    tasks.close();
    if timeout(SHUTDOWN_LIMIT, tasks.wait()).await.is_err() {
        info!("connections were still busy when the transport stopped");
    }
}

/// What each connection needs.
#[derive(Clone)]
struct Server<S> {
    credentials: Credentials,
    tuning: Tuning,
    streams: S,
    stop: CancellationToken,
    tasks: TaskTracker,
}

/// The other side of a connection.
struct Caller {
    peer: PeerName,
    purpose: Purpose,
    connection: Connection,
    peer_cluster: watch::Sender<PeerCluster>,
}

impl<S: Streams> Server<S> {
    async fn connection(self, incoming: Incoming, permit: HandshakePermit, wait: Duration) {
        if !wait.is_zero() {
            sleep(wait).await;
        }
        let purpose = Purpose::of(&incoming);
        let identity = self.credentials.now();
        // The runner chooses the timeouts of its session, because they follow its lease. QUIC takes the shorter idle time.
        let of_session = Tuning {
            idle: MAX_STORED_LEASE,
            keep_alive: MAX_STORED_LEASE,
            ..self.tuning
        };
        let tuning = if purpose == Purpose::Session {
            &of_session
        } else {
            &self.tuning
        };
        let Some(connection) = handshake(incoming, &identity, tuning).await else {
            return;
        };
        drop(permit);
        let Some(peer) = authenticate(&connection, purpose, identity.cluster()) else {
            return;
        };
        if peer.node().is_none() {
            connection.set_send_window(CLIENT_SEND_WINDOW);
        }
        let peer_cluster = watch::Sender::<PeerCluster>::default();
        let revoked = self
            .credentials
            .revoked_nodes()
            .until_revoked(&peer.name, || peer_made_at(&connection));
        let mut revoked = std::pin::pin!(revoked);
        loop {
            let opened = tokio::select! {
                biased;
                () = self.stop.cancelled() => return quic::close(&connection, CloseCode::Stopping, STOPPING),
                why = &mut revoked, if peer.node().is_some() => {
                    debug!(%peer, why, "a connection was refused");
                    return quic::close(&connection, CloseCode::Unwelcome, &why);
                }
                opened = connection.accept_bi() => opened,
            };
            let (send, receive) = match opened {
                Ok(pair) => pair,
                Err(lost) => return debug!(%peer, why = quic::describe(&lost), "connection ended"),
            };
            let stream = (FrameWriter::on(&connection, send), FrameReader::new(receive));
            let caller = Caller {
                peer: peer.clone(),
                purpose,
                connection: connection.clone(),
                peer_cluster: peer_cluster.clone(),
            };
            let dispatching = self.clone().dispatch(caller, stream);
            self.tasks.spawn(
                self.stop
                    .clone()
                    .run_until_cancelled_owned(dispatching)
                    .in_current_span(),
            );
        }
    }

    async fn dispatch(self, caller: Caller, (writer, mut reader): (FrameWriter, FrameReader)) {
        let Caller {
            peer,
            purpose,
            connection,
            peer_cluster,
        } = caller;
        let cluster_id_check = self.credentials.cluster_id_check();
        let channel = match timeout(FIRST_BYTE, reader.channel()).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(FrameError::UnknownChannel(id_exchange::MARK))) if peer.node().is_some() => {
                let ends = ConnectionEnds {
                    own: self.credentials.now().name().clone(),
                    peer: peer.name,
                    has_dialled: false,
                };
                return Box::pin(id_exchange::respond(
                    cluster_id_check,
                    ends,
                    &connection,
                    (writer, reader),
                    &peer_cluster,
                ))
                .await;
            }
            Ok(Err(error)) => return debug!(%peer, %error, "a stream was refused"),
            Err(_) => return debug!(%peer, "a stream sent no request"),
        };
        if id_exchange::admit(cluster_id_check, channel, &connection, &peer_cluster).await {
            self.streams
                .serve(IncomingStream {
                    peer,
                    channel,
                    purpose,
                    reader,
                    writer,
                    connection,
                })
                .await;
        }
    }
}

async fn handshake(incoming: Incoming, identity: &Identity, tuning: &Tuning) -> Option<Connection> {
    match timeout(HANDSHAKE, async { quic::accept(incoming, identity, tuning)?.await }).await {
        Ok(Ok(connection)) => Some(connection),
        // The caller gave up: it has another connection by now, or is gone.
        Ok(Err(ConnectionError::ConnectionClosed(close)))
            if close.error_code == TransportErrorCode::APPLICATION_ERROR =>
        {
            debug!("a caller closed its connection before it was made");
            None
        }
        Ok(Err(lost)) => {
            info!(why = quic::describe(&lost), "a connection was refused");
            None
        }
        Err(_) => {
            debug!("a handshake took too long");
            None
        }
    }
}

/// Returns the peer's name if the peer may connect. Otherwise this closes the connection with the reason.
fn authenticate(connection: &Connection, purpose: Purpose, cluster: &str) -> Option<PeerName> {
    let named = PeerName::of(connection);
    let reason = match (quic::other_version(connection), &named) {
        (Some(versions), _) => versions,
        (None, Ok(peer)) if peer.node().is_none() && purpose.is_urgent() => {
            "this kind of connection needs a certificate with the role node".to_owned()
        }
        (None, Ok(peer)) if peer.cluster == cluster => return named.ok(),
        (None, Ok(peer)) => format!("this is cluster {cluster}, your certificate is for {}", peer.cluster),
        (None, Err(nameless)) => nameless.to_string(),
    };
    let peer = named.map_or_else(|_| "nobody known".to_owned(), |peer| peer.to_string());
    info!(peer, reason, "a connection was refused");
    quic::close(connection, CloseCode::Unwelcome, &reason);
    None
}

/// Bytes that the node buffers for a client until that has acknowledged them.
const CLIENT_SEND_WINDOW: u64 = 1 << 20;
const STOPPING: &str = "this node is stopping";
/// Time for a handshake: two round trips of the farthest profile, with packets lost.
const HANDSHAKE: Duration = Duration::from_secs(5);
/// Time from opening a stream to its first byte, which every peer sends at once.
const FIRST_BYTE: Duration = Duration::from_secs(5);
/// Time for the tasks of connections to end after they were closed.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pando_client::{frames, tls};
    use quinn::crypto::rustls::QuicClientConfig;

    use super::*;
    use crate::transport::fixture::{Cluster, LIMIT};

    #[tokio::test]
    async fn streams_come_with_the_name_of_their_peer() {
        let cluster = Cluster::new("grove");
        let mut node = cluster.node("n1");
        let near = cluster.dialler("n2");
        let server_name = near.identity.server_name(&"n1".parse().unwrap());
        let connection = quic::dial(&near.endpoint, &node.address, &server_name, LIMIT)
            .await
            .unwrap();
        let (mut writer, mut reader) = frames::open(&connection, Channel::Peer).await.unwrap();
        writer.send(&7u32).await.unwrap();
        let mut stream = timeout(LIMIT, node.streams.recv()).await.unwrap().unwrap();
        assert_eq!(
            (stream.peer.to_string().as_str(), stream.channel),
            ("node n2 of cluster grove", Channel::Peer)
        );
        assert_eq!(stream.reader.expect::<u32>().await.unwrap(), 7);
        node.stop.cancel();
        timeout(LIMIT, node.serving).await.unwrap().unwrap();
        assert!(timeout(LIMIT, reader.next::<u32>()).await.unwrap().is_err());
        assert!(quic::describe(&connection.close_reason().unwrap()).contains(STOPPING));
    }

    #[tokio::test]
    async fn a_peer_of_another_cluster_is_closed_with_the_reason() {
        let cluster = Cluster::new("grove");
        // The same CA made both: only the name in the certificate tells the clusters apart.
        let near = cluster.dialler("n2");
        let elsewhere = Cluster::new("wood").credentials("n2");
        let bound = quic::bind(&near.identity, "127.0.0.1:0".parse().unwrap(), &near.tuning).unwrap();
        let address = bound.endpoint.local_addr().unwrap().to_string();
        let (streams, _queue) = mpsc::channel(1);
        let stop = CancellationToken::new();
        let serving = tokio::spawn(serve(
            bound.endpoint,
            elsewhere,
            near.tuning.clone(),
            streams,
            stop.clone(),
        ));
        let server_name = near.identity.server_name(&"n2".parse().unwrap());
        let mut endpoint = near.endpoint.clone();
        quic::dial_for(Purpose::Cluster, &mut endpoint, &near.identity, &near.tuning);
        let connection = quic::dial(&endpoint, &address, &server_name, LIMIT).await.unwrap();
        let closed = timeout(LIMIT, connection.closed()).await.unwrap();
        assert!(
            quic::is_refusal(&closed) && quic::describe(&closed).contains("this is cluster wood"),
            "{closed}"
        );
        stop.cancel();
        timeout(LIMIT, serving).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_peer_of_another_version_is_refused_with_both_versions_and_its_streams_are_not_read() {
        let cluster = Cluster::new("grove");
        let mut node = cluster.node("n1");
        let near = cluster.dialler("n2");
        let server_name = near.identity.server_name(&"n1".parse().unwrap());
        let dial = async |version: &str| {
            let mut tls = (*tls::client(&near.identity)).clone();
            tls.alpn_protocols = vec![version.as_bytes().to_vec()];
            let mut endpoint = near.endpoint.clone();
            let crypto = QuicClientConfig::try_from(tls).unwrap();
            endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(crypto)));
            quic::dial(&endpoint, &node.address, &server_name, LIMIT).await
        };
        let connection = dial("pando/3").await.unwrap();
        let written = async {
            let (mut writer, _) = frames::open(&connection, Channel::Peer).await?;
            writer.send(&7u32).await
        };
        // The write may fail, depending on how soon the refusal arrives.
        _ = written.await;
        let closed = timeout(LIMIT, connection.closed()).await.unwrap();
        let told = quic::describe(&closed);
        assert!(quic::is_refusal(&closed), "{closed}");
        assert!(
            told.contains(
                "the connecting side speaks pando/3, the accepting side speaks pando/2; run the same version"
            ),
            "{told}"
        );
        let unheard_of = dial("pando/300").await.unwrap_err().to_string();
        assert!(
            unheard_of.contains("another version of the protocol than pando/2: run the same"),
            "{unheard_of}"
        );
        assert!(node.streams.try_recv().is_err());
        node.stop.cancel();
        timeout(LIMIT, node.serving).await.unwrap().unwrap();
        assert!(node.streams.try_recv().is_err());
    }

    #[tokio::test]
    async fn a_full_queue_makes_streams_wait_and_loses_none() {
        let cluster = Cluster::new("grove");
        let mut node = cluster.node("n1");
        let near = cluster.dialler("n2");
        let server_name = near.identity.server_name(&"n1".parse().unwrap());
        let connection = quic::dial(&near.endpoint, &node.address, &server_name, LIMIT)
            .await
            .unwrap();
        let mut open = Vec::new();
        for number in 0..20u32 {
            let (mut writer, reader) = frames::open(&connection, Channel::Peer).await.unwrap();
            writer.send(&number).await.unwrap();
            open.push((writer, reader));
        }
        let mut seen = Vec::new();
        while seen.len() < 20 {
            let mut stream = timeout(LIMIT, node.streams.recv()).await.unwrap().unwrap();
            seen.push(stream.reader.expect::<u32>().await.unwrap());
        }
        seen.sort_unstable();
        assert_eq!(seen, (0..20).collect::<Vec<_>>());
    }
}
