//! Answers DNS queries for the zone `pando`, over UDP and TCP. It never passes a query on.

mod zone;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use simple_dns::{OPCODE, Packet, PacketFlag, RCODE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::zone::ClusterZone;
use crate::api::NodeApi;

/// The largest query, and the largest answer over UDP. A client fetches a longer answer over TCP.
const DATAGRAM_BYTES: usize = 512;
/// The queries over UDP, and the TCP connections, that are served at once. Further ones wait in the kernel.
const AT_ONCE: u16 = 64;
/// A TCP connection is closed after this long.
const CONNECTION_LIMIT: Duration = Duration::from_secs(10);

/// The sockets of `--dns`.
#[derive(Debug)]
pub struct DnsSockets {
    udp: std::net::UdpSocket,
    tcp: std::net::TcpListener,
}

impl DnsSockets {
    /// Opens both sockets. Nodes of one user may share the address, as those of `pando dev` do.
    ///
    /// # Errors
    /// If the address cannot be used.
    pub fn open(address: SocketAddr) -> anyhow::Result<Self> {
        use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};
        let open = |kind| {
            let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
            let socket = socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
            sockopt::set_socket_reuseport(&socket, true)?;
            bind(&socket, &address)?;
            if kind == SocketType::STREAM {
                listen(&socket, AT_ONCE.into())?;
            }
            io::Result::Ok(socket)
        };
        let open = |kind| open(kind).with_context(|| format!("cannot listen on {address} for --dns"));
        Ok(Self { udp: open(SocketType::DGRAM)?.into(), tcp: open(SocketType::STREAM)?.into() })
    }

    /// Answers until `stop`. `advertise` is the address of this node.
    pub async fn serve(self, api: Arc<NodeApi>, advertise: String, stop: CancellationToken) {
        if let Some(Err(error)) =
            stop.run_until_cancelled(self.accept(Arc::new(ClusterZone::new(api, advertise)))).await
        {
            tracing::error!(%error, "cannot answer DNS queries");
        }
    }

    async fn accept(self, zone: Arc<ClusterZone>) -> io::Result<()> {
        let (udp, tcp) = (Arc::new(UdpSocket::from_std(self.udp)?), TcpListener::from_std(self.tcp)?);
        let (mut queries, mut connections, mut query) = (JoinSet::new(), JoinSet::new(), [0; DATAGRAM_BYTES]);
        loop {
            let (zone, socket) = (zone.clone(), udp.clone());
            tokio::select! {
                Some(_) = queries.join_next() => {}
                Some(_) = connections.join_next() => {}
                received = udp.recv_from(&mut query), if queries.len() < AT_ONCE.into() => {
                    queries.spawn(async move {
                        let (length, client) = received.ok()?;
                        socket.send_to(&reply(&query[..length], DATAGRAM_BYTES, &zone).await?, client).await.ok()
                    });
                }
                accepted = tcp.accept(), if connections.len() < AT_ONCE.into() => match accepted {
                    Ok((client, _)) => _ = connections.spawn(timeout(CONNECTION_LIMIT, converse(client, zone))),
                    Err(_) => sleep(Duration::from_millis(50)).await,
                },
            }
        }
    }
}

async fn converse(mut client: TcpStream, zone: Arc<ClusterZone>) -> Option<()> {
    let mut room = [0; DATAGRAM_BYTES];
    loop {
        let query = room.get_mut(..usize::from(client.read_u16().await.ok()?))?;
        client.read_exact(query).await.ok()?;
        let reply = reply(query, u16::MAX.into(), &zone).await?;
        client.write_all(&[&u16::try_from(reply.len()).ok()?.to_be_bytes()[..], &reply].concat()).await.ok()?;
    }
}

/// The reply of at most `limit` bytes. Anything that is not a query gets none.
async fn reply(query: &[u8], limit: usize, zone: &ClusterZone) -> Option<Vec<u8>> {
    let query = Packet::parse(query).ok().filter(|query| !query.has_flags(PacketFlag::RESPONSE))?;
    let mut reply = Packet::new_reply(query.id());
    *reply.opcode_mut() = query.opcode();
    if query.has_flags(PacketFlag::RECURSION_DESIRED) {
        reply.set_flags(PacketFlag::RECURSION_DESIRED);
    }
    let code = match &query.questions[..] {
        _ if query.opcode() != OPCODE::StandardQuery => RCODE::NotImplemented,
        [question] => {
            reply.questions.push(question.clone());
            zone.answer(question, &mut reply).await.err().unwrap_or(RCODE::NoError)
        }
        _ => RCODE::FormatError,
    };
    *reply.rcode_mut() = code;
    if matches!(code, RCODE::NoError | RCODE::NameError) {
        reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
    }
    reply.build_bytes_vec_compressed().ok().filter(|bytes| bytes.len() <= limit).or_else(|| {
        reply.set_flags(PacketFlag::TRUNCATION);
        (reply.answers, reply.additional_records) = Default::default();
        reply.build_bytes_vec_compressed().ok()
    })
}
