//! Sets up QUIC endpoints and their timeouts, dials nodes, and describes lost connections.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quinn::congestion::CubicConfig;
use quinn::crypto::rustls::HandshakeData;
use quinn::{
    Connecting, Connection, ConnectionError, Endpoint, EndpointConfig, Incoming, MtuDiscoveryConfig, TransportConfig,
    VarInt,
};
use quinn_proto::HashedConnectionIdGenerator;
use ring::hmac;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::time::Instant;

use super::addresses::first_to_answer;
use super::identity::Identity;
use super::tls;
use pando_protocol::fixed_texts::{CERTIFICATE_REFUSED, OTHER_AUTHORITY};

mod purpose;
mod queueing;
mod socket;

pub use purpose::Purpose;
pub use queueing::acknowledged_packets;

/// The timeouts and the offload setting for one kind of network.
#[derive(Debug, Clone)]
pub struct Tuning {
    /// A connection ends if it receives nothing for this long. The shorter value of the two sides applies.
    pub idle: Duration,
    /// The idle time after which a keep-alive packet is sent.
    pub keep_alive: Duration,
    /// The assumed round-trip time before the first measurement. It sets how soon a lost first packet is sent again.
    pub initial_rtt: Duration,
    /// The time limit of one dial, over all addresses of a name.
    pub dial: Duration,
    /// Whether the kernel may split large buffers into packets. Some network cards and containers do that wrongly.
    pub segmentation_offload: bool,
}

impl Tuning {
    /// The settings for machines in one local network.
    pub fn lan() -> Self {
        Self {
            idle: Duration::from_secs(2),
            keep_alive: Duration::from_millis(900),
            initial_rtt: Duration::from_millis(10),
            dial: Duration::from_millis(600),
            segmentation_offload: true,
        }
    }

    /// The settings for distant machines, with round trips of up to 800 ms.
    pub fn wan() -> Self {
        Self {
            idle: Duration::from_secs(10),
            keep_alive: Duration::from_millis(2500),
            initial_rtt: Duration::from_millis(200),
            dial: Duration::from_secs(4),
            segmentation_offload: true,
        }
    }

    /// The settings for a client, which does not know how far away its cluster is. The timeouts are therefore long. If
    /// the node has a shorter idle timeout, the connection uses that one.
    pub fn client() -> Self {
        Self {
            idle: Duration::from_secs(10),
            keep_alive: Duration::from_millis(500),
            initial_rtt: Duration::from_millis(50),
            dial: Duration::from_secs(3),
            segmentation_offload: true,
        }
    }

    fn transport(&self, search: PacketSearch, stream_window: u32) -> TransportConfig {
        let mut config = TransportConfig::default();
        // The conversion fails only above 2^62 ms. The result is then `None`, which turns the idle timeout off. The
        // timeouts of `lan`, `wan` and `client` are only seconds.
        config.max_idle_timeout(self.idle.try_into().ok());
        config.keep_alive_interval(Some(self.keep_alive));
        config.initial_rtt(self.initial_rtt);
        config.max_concurrent_bidi_streams(MAX_STREAMS.into());
        config.max_concurrent_uni_streams(0u32.into());
        config.stream_receive_window(stream_window.into());
        config.receive_window(CONNECTION_WINDOW.into());
        config.send_window(CONNECTION_WINDOW.into());
        config.datagram_receive_buffer_size(None);
        let mut congestion = CubicConfig::default();
        congestion.initial_window(INITIAL_WINDOW);
        config.congestion_controller_factory(Arc::new(queueing::ShortQueues(Arc::new(congestion))));
        let mut discovery = MtuDiscoveryConfig::default();
        discovery.upper_bound(LARGEST_PACKET);
        if search == PacketSearch::Brief {
            discovery.minimum_change(LARGEST_PACKET - SMALLEST_PACKET);
        }
        config.mtu_discovery_config(Some(discovery));
        config.enable_segmentation_offload(self.segmentation_offload);
        config
    }
}

/// How a connection finds the largest packet that it can send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PacketSearch {
    /// A binary search for the packet size, with about nine test packets. If the path carries large packets, this
    /// search costs more than the handshake.
    Full,
    /// One test packet of the size [`LARGEST_PACKET`]. If it is lost, the connection keeps using [`SMALLEST_PACKET`].
    Brief,
}

/// An endpoint, and the sizes of the socket buffers that the kernel granted. The sizes include the kernel's own
/// overhead.
#[derive(Debug)]
pub struct Bound {
    /// The endpoint. It can dial, and it also accepts connections if [`bind`] made it.
    pub endpoint: Endpoint,
    /// The size of the send buffer in bytes. The requested size is [`BUFFER_ASKED`].
    pub send_buffer: usize,
    /// The size of the receive buffer in bytes. The requested size is [`BUFFER_ASKED`].
    pub receive_buffer: usize,
}

/// Binds an endpoint that accepts connections at `address` and dials from it. Call it within a tokio runtime.
pub fn bind(identity: &Identity, address: SocketAddr, tuning: &Tuning) -> io::Result<Bound> {
    bind_with(
        identity,
        socket(address)?,
        Some(server_config(PacketSearch::Full, identity, tuning)),
        resetting_config(identity),
        tuning,
    )
}

/// Binds an endpoint that only dials. Call it within a tokio runtime.
pub fn bind_dialler(identity: &Identity, tuning: &Tuning) -> io::Result<Bound> {
    // The IPv6 socket fails on a machine without IPv6.
    let socket = socket((Ipv6Addr::UNSPECIFIED, 0).into()).or_else(|_| socket((Ipv4Addr::UNSPECIFIED, 0).into()))?;
    bind_with(identity, socket, None, EndpointConfig::default(), tuning)
}

fn bind_with(
    identity: &Identity,
    socket: Socket,
    server: Option<quinn::ServerConfig>,
    mut config: EndpointConfig,
    tuning: &Tuning,
) -> io::Result<Bound> {
    config.max_udp_payload_size(LARGEST_PACKET).map_err(io::Error::other)?;
    let send_buffer = socket.send_buffer_size()?;
    let receive_buffer = socket.recv_buffer_size()?;
    let mut endpoint = Endpoint::new(config, server, socket.into(), Arc::new(socket::Runtime))?;
    dial_as(&mut endpoint, identity, tuning);
    Ok(Bound {
        endpoint,
        send_buffer,
        receive_buffer,
    })
}

/// Makes the endpoint present the certificate of `identity` to new incoming connections. Existing connections keep the
/// old certificate. The endpoint also keeps its keys for QUIC's stateless resets, which were derived from the identity
/// that it was bound with.
pub fn accept_as(endpoint: &Endpoint, identity: &Identity, tuning: &Tuning) {
    endpoint.set_server_config(Some(server_config(PacketSearch::Full, identity, tuning)));
}

/// Makes `endpoint` present this identity when it dials from now on. Clones of the endpoint are not affected.
pub fn dial_as(endpoint: &mut Endpoint, identity: &Identity, tuning: &Tuning) {
    dial_with(Purpose::Requests, PacketSearch::Brief, endpoint, identity, tuning);
}

/// Makes `endpoint` present this identity when it dials from now on. Each new connection tells the dialled node its
/// `purpose`, such as carrying heartbeats.
pub fn dial_for(purpose: Purpose, endpoint: &mut Endpoint, identity: &Identity, tuning: &Tuning) {
    let search = if purpose == Purpose::Session {
        PacketSearch::Brief
    } else {
        PacketSearch::Full
    };
    dial_with(purpose, search, endpoint, identity, tuning);
}

fn dial_with(purpose: Purpose, search: PacketSearch, endpoint: &mut Endpoint, identity: &Identity, tuning: &Tuning) {
    let mut client = quinn::ClientConfig::new(identity.configurations().quic_client.clone());
    let mut transport = tuning.transport(
        search,
        if purpose == Purpose::Bulk {
            BULK_WINDOW
        } else {
            STREAM_WINDOW
        },
    );
    if purpose == Purpose::Session {
        // Allow no incoming streams, because a voter opens none on a session connection. Quinn would otherwise allocate
        // state for each allowed stream on every attempt to dial.
        transport.max_concurrent_bidi_streams(0u32.into());
    }
    client.transport_config(Arc::new(transport));
    client.initial_dst_cid_provider(Arc::new(move || purpose.connection_id()));
    endpoint.set_default_client_config(client);
}

/// Begins the handshake of an incoming connection, and chooses how it finds its largest packet size.
///
/// A connection that carries a node's session, or that comes from a client on this machine, sends only one large test
/// packet. All other connections do a binary search, which costs more.
pub fn accept(incoming: Incoming, identity: &Identity, tuning: &Tuning) -> Result<Connecting, ConnectionError> {
    let is_local = incoming.remote_address().ip().to_canonical().is_loopback();
    let purpose = Purpose::of(&incoming);
    if purpose == Purpose::Session || (is_local && purpose == Purpose::Requests) {
        return incoming.accept_with(Arc::new(server_config(PacketSearch::Brief, identity, tuning)));
    }
    incoming.accept()
}

fn server_config(search: PacketSearch, identity: &Identity, tuning: &Tuning) -> quinn::ServerConfig {
    let mut server = quinn::ServerConfig::with_crypto(identity.configurations().quic_server.clone());
    server.transport_config(Arc::new(tuning.transport(search, STREAM_WINDOW)));
    server.max_incoming(MAX_INCOMING);
    server
}

/// Configures stateless resets (RFC 9000, section 10.3) with keys that survive a restart. A restarted node can then
/// tell a peer at once that their old connection is gone. Otherwise the peer would keep using that connection until its
/// idle timeout, and could not reach the node meanwhile.
fn resetting_config(identity: &Identity) -> EndpointConfig {
    let resets = hmac::Key::new(hmac::HMAC_SHA256, &identity.derive("pando: QUIC stateless resets"));
    let [a, b, c, d, e, f, g, h, ..] = identity.derive("pando: QUIC connection ids");
    let ids = u64::from_le_bytes([a, b, c, d, e, f, g, h]);
    let mut config = EndpointConfig::new(Arc::new(resets));
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(ids)));
    config.min_reset_interval(SHORTEST_BETWEEN_RESETS);
    config
}

fn socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        // A dual-stack socket can dial both IPv4 and IPv6 addresses.
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    // Linux cuts these sizes down to its limit. macOS may refuse them instead, and its default sizes work too.
    _ = socket.set_send_buffer_size(BUFFER_ASKED);
    _ = socket.set_recv_buffer_size(BUFFER_ASKED);
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Why a dial has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// The text is not `host:port`, or the host name is unknown.
    #[error("{address} cannot be resolved: {why}")]
    Unresolved {
        /// The address that was dialled.
        address: String,
        /// The error of the resolver.
        why: String,
    },
    /// Nobody answered in time.
    #[error("no answer within {0:.1?}")]
    Silent(Duration),
    /// The connection could not be made, for example because the handshake failed.
    #[error("{0}")]
    Failed(String),
}

impl From<DialError> for io::Error {
    fn from(error: DialError) -> Self {
        let kind = match &error {
            DialError::Unresolved { .. } => io::ErrorKind::NotFound,
            DialError::Silent(_) => io::ErrorKind::TimedOut,
            DialError::Failed(_) => io::ErrorKind::ConnectionRefused,
        };
        io::Error::new(kind, error)
    }
}

/// Resolves and dials `host:port`, and verifies that the peer's certificate carries `server_name`. If the host has
/// several addresses, they are tried concurrently.
pub async fn dial(
    endpoint: &Endpoint,
    address: &str,
    server_name: &str,
    limit: Duration,
) -> Result<Connection, DialError> {
    let began = Instant::now();
    let unresolved = |why: String| DialError::Unresolved {
        address: address.to_owned(),
        why,
    };
    let found = tokio::time::timeout(limit, tokio::net::lookup_host(address)).await;
    let addresses: Vec<SocketAddr> = found
        .map_err(|_| unresolved(format!("no answer within {limit:.1?}")))?
        .map_err(|e| unresolved(e.to_string()))?
        .collect();
    if addresses.is_empty() {
        return Err(unresolved("the name has no address".to_owned()));
    }
    dial_resolved(endpoint, addresses, server_name, began, limit).await
}

/// Works like [`dial`] for a host whose addresses are known. `limit` counts from `began`, so it includes their lookup.
pub async fn dial_resolved(
    endpoint: &Endpoint,
    addresses: Vec<SocketAddr>,
    server_name: &str,
    began: Instant,
    limit: Duration,
) -> Result<Connection, DialError> {
    // Remember the first failed handshake. If another address of the host only times out, that failure is the more
    // useful error to report.
    let refusal = OnceLock::new();
    let attempt = |peer| {
        let refusal = &refusal;
        async move {
            let connecting = endpoint.connect(peer, server_name).map_err(|e| e.to_string())?;
            connecting
                .await
                .map_err(|lost| refusal.get_or_init(|| describe(&lost)).clone())
        }
    };
    match tokio::time::timeout_at(began + limit, first_to_answer(addresses, attempt)).await {
        Ok(Some(Ok(connection))) => Ok(connection),
        Ok(Some(Err(why))) => Err(DialError::Failed(refusal.get().cloned().unwrap_or(why))),
        Ok(None) => Err(DialError::Failed("the name has no address".to_owned())),
        Err(_) => Err(refusal
            .get()
            .cloned()
            .map_or(DialError::Silent(limit), DialError::Failed)),
    }
}

/// The code with which this side closes a connection. Programs read the code, and people read the reason beside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum CloseCode {
    /// The connection is no longer needed.
    Done = 0,
    /// The peer is not accepted, for example because of its certificate.
    Unwelcome = 1,
    /// This process is stopping.
    Stopping = 2,
}

/// Closes a connection with a reason that the other side can show.
pub fn close(connection: &Connection, code: CloseCode, reason: &str) {
    connection.close(VarInt::from_u32(code as u32), reason.as_bytes());
}

/// Describes why a connection ended, with advice if the user can do something.
pub fn describe(lost: &ConnectionError) -> String {
    match lost {
        ConnectionError::TransportError(error) => match alert(u64::from(error.code)) {
            Some(NO_COMMON_PROTOCOL) => tls::another_version(),
            Some(UNKNOWN_CA | DECRYPT_ERROR) => OTHER_AUTHORITY.to_owned(),
            Some(_) => format!("its certificate is not valid here: {}", error.reason),
            None => error.to_string(),
        },
        ConnectionError::ConnectionClosed(close) => match alert(u64::from(close.error_code)) {
            Some(NO_COMMON_PROTOCOL) => tls::another_version(),
            Some(alert) => format!("{CERTIFICATE_REFUSED} (TLS alert {alert})"),
            None => close.to_string(),
        },
        ConnectionError::ApplicationClosed(close) if !close.reason.is_empty() => {
            format!("closed by the other side: {}", String::from_utf8_lossy(&close.reason))
        }
        ConnectionError::TimedOut => "the other side fell silent".to_owned(),
        ConnectionError::Reset => "the other side was started again".to_owned(),
        other => other.to_string(),
    }
}

/// Whether the connection ended because one side did not accept the other. In that case, no request on it was
/// processed.
pub fn is_refusal(lost: &ConnectionError) -> bool {
    match lost {
        ConnectionError::TransportError(error) => alert(u64::from(error.code)).is_some(),
        ConnectionError::ConnectionClosed(close) => alert(u64::from(close.error_code)).is_some(),
        ConnectionError::ApplicationClosed(close) => close.error_code == VarInt::from_u32(CloseCode::Unwelcome as u32),
        _ => false,
    }
}

/// Returns an error text if the peer negotiated a protocol version that this build does not speak, and otherwise
/// `None`. Call this for each accepted connection before you read from it.
pub fn other_version(connection: &Connection) -> Option<String> {
    let agreed = agreed_version(connection)?;
    (!tls::is_our_protocol(Some(&agreed))).then(|| tls::versions_meet(&String::from_utf8_lossy(&agreed)))
}

fn agreed_version(connection: &Connection) -> Option<Vec<u8>> {
    connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol
}

/// Extracts the TLS alert from a QUIC error code, which is 256 plus the alert.
fn alert(code: u64) -> Option<u64> {
    (0x100..0x200).contains(&code).then(|| code - 0x100)
}

/// The largest packet size in bytes, for network paths that support it, such as loopback. Fewer and larger packets cost
/// less CPU time. The size cannot be much larger, because quinn passes ten packets to the kernel in one call, and one
/// call takes at most 64 KiB.
const LARGEST_PACKET: u16 = 6_500;
/// Every path carries packets of this size (RFC 9000, section 14).
const SMALLEST_PACKET: u16 = 1_200;

/// The initial congestion window in bytes, which holds ten of the largest packets.
///
/// Quinn's default of 12,000 bytes holds only one such packet. A peer may delay the acknowledgement of a single packet
/// by 25 ms, so a mostly idle connection would wait that long before it could send the second one.
///
/// RFC 9002 (section 7.2) allows just 14,720 bytes. The larger window still causes no burst on a long path, because
/// quinn spreads the packets over a round trip.
const INITIAL_WINDOW: u64 = 10 * LARGEST_PACKET as u64;

/// The requested size of each socket buffer. The kernel's usual 208 KiB overflow during bursts of Raft appends.
pub const BUFFER_ASKED: usize = 4 << 20;

/// The shortest time between two stateless resets, which tell a peer that its connection no longer exists. It is zero
/// because a peer tests all its connections at once, and needs one reset for each. Frequent resets cannot amplify an
/// attack, since each is smaller than the packet that it answers.
const SHORTEST_BETWEEN_RESETS: Duration = Duration::ZERO;
/// The most streams that one peer may have open at once. The peer has to wait before it can open more.
const MAX_STREAMS: u32 = 1024;
/// The most incoming connections that may wait to be accepted. The node limits concurrent handshakes separately.
const MAX_INCOMING: usize = 256;
/// The receive window of one stream, which holds two frames of the largest size.
const STREAM_WINDOW: u32 = 8 << 20;
/// The receive window of one stream for [`Purpose::Bulk`].
const BULK_WINDOW: u32 = 256 << 10;
/// The send and receive window of one connection.
const CONNECTION_WINDOW: u32 = 32 << 20;
/// The TLS alert `no_application_protocol`.
const NO_COMMON_PROTOCOL: u64 = 120;
/// The TLS alert `unknown_ca`.
const UNKNOWN_CA: u64 = 48;
/// The TLS alert `decrypt_error`, which means that a signature is invalid. This happens if the peer's CA has the same
/// name as ours but another key.
const DECRYPT_ERROR: u64 = 51;
