//! Answers DNS queries for the zone `pando`, over UDP and TCP. It never passes a query on.

mod message;
mod zone;

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::BoxFuture;
use pando_node_api::Api;
use pando_node_host::handover::{DescriptorNumber, InheritedDescriptors, KeptDescriptors};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::message::{DnsQuery, QUERY_BYTES};
use self::zone::ClusterZone;
use super::sys::{self, ReturnPath};

/// The queries over UDP, and the TCP connections, that are served at once. Further ones wait in the kernel.
const AT_ONCE: u16 = 64;
/// A TCP connection is closed if its next exchange takes longer than this.
const EXCHANGE_LIMIT: Duration = Duration::from_secs(10);
/// A node that stops has this long to answer the UDP queries that it has read. It waits only a little longer for all its tasks.
const LAST_ANSWERS_LIMIT: Duration = Duration::from_secs(1);

/// The sockets of `--dns`.
#[derive(Debug)]
pub struct DnsSockets {
    udp: std::net::UdpSocket,
    tcp: std::net::TcpListener,
}

/// The sockets of `--dns` in a handover.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedDns {
    udp: DescriptorNumber,
    tcp: DescriptorNumber,
}

impl DnsSockets {
    /// Opens both sockets. Nodes of one user may share the address, as those of `pando dev` do.
    pub fn open(address: SocketAddr) -> anyhow::Result<Self> {
        use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};
        let open = |kind| {
            let family = if address.is_ipv4() {
                AddressFamily::INET
            } else {
                AddressFamily::INET6
            };
            let socket = socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
            sockopt::set_socket_reuseport(&socket, true)?;
            bind(&socket, &address)?;
            if kind == SocketType::STREAM {
                listen(&socket, AT_ONCE.into())?;
            } else {
                sys::report_destinations(socket.as_fd(), address.is_ipv4())?;
            }
            io::Result::Ok(socket)
        };
        let open = |kind| open(kind).with_context(|| format!("cannot listen on {address} for --dns"));
        Ok(Self {
            udp: open(SocketType::DGRAM)?.into(),
            tcp: open(SocketType::STREAM)?.into(),
        })
    }

    /// Makes a second handle to the same sockets.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            udp: self.udp.try_clone()?,
            tcp: self.tcp.try_clone()?,
        })
    }

    /// Saves the sockets for the node's next program.
    pub fn save(self, kept: &mut KeptDescriptors) -> SavedDns {
        SavedDns {
            udp: kept.keep(self.udp),
            tcp: kept.keep(self.tcp),
        }
    }

    /// Takes over the sockets of the node's previous program.
    pub fn resume(saved: SavedDns, inherited: &mut InheritedDescriptors) -> io::Result<Self> {
        Ok(Self {
            udp: inherited.take(saved.udp)?.into(),
            tcp: inherited.take(saved.tcp)?.into(),
        })
    }

    /// Answers until `stop`. `advertise` is the address of this node.
    pub fn serve(self, api: Arc<Api>, advertise: String, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(self.answer_queries(api, advertise, stop))
    }

    async fn answer_queries(self, api: Arc<Api>, advertise: String, stop: CancellationToken) {
        let listens_on = self
            .udp
            .local_addr()
            .ok()
            .map(|address| address.ip())
            .filter(|ip| !ip.is_unspecified());
        let zone = Arc::new(ClusterZone::new(api, advertise, listens_on));
        let mut queries = JoinSet::new();
        if let Some(Err(error)) = stop.run_until_cancelled(self.accept(zone, &mut queries)).await {
            tracing::error!(%error, "cannot answer DNS queries");
        }
        // In a handover, the next program gets only the queries that still wait in the kernel.
        _ = timeout(LAST_ANSWERS_LIMIT, async {
            while queries.join_next().await.is_some() {}
        })
        .await;
    }

    async fn accept(self, zone: Arc<ClusterZone>, queries: &mut JoinSet<Option<()>>) -> io::Result<()> {
        let udp = Arc::new(UdpSocket::from_std(self.udp)?);
        let tcp = TcpListener::from_std(self.tcp)?;
        let mut connections = JoinSet::new();
        let mut query = vec![0; QUERY_BYTES.into()];
        loop {
            let zone = zone.clone();
            let socket = udp.clone();
            tokio::select! {
                Some(_) = queries.join_next() => {}
                Some(_) = connections.join_next() => {}
                received = receive(&udp, &mut query), if queries.len() < AT_ONCE.into() => {
                    queries.spawn(async move {
                        let (query, mut path) = received?;
                        let reply = reply(&query, query.datagram_limit(), &zone).await;
                        socket.async_io(Interest::WRITABLE, || path.send(socket.as_fd(), &reply)).await.ok()
                    });
                }
                accepted = tcp.accept(), if connections.len() < AT_ONCE.into() => match accepted {
                    Ok((client, _)) => _ = connections.spawn(serve_tcp(client, zone)),
                    Err(_) => sleep(Duration::from_millis(50)).await,
                },
            }
        }
    }
}

/// The next datagram, if it is a query.
async fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> Option<(DnsQuery, ReturnPath)> {
    let (length, path) = socket
        .async_io(Interest::READABLE, || ReturnPath::receive(socket.as_fd(), buffer))
        .await
        .ok()?;
    Some((DnsQuery::read(&buffer[..length])?, path))
}

async fn serve_tcp(mut client: TcpStream, zone: Arc<ClusterZone>) {
    _ = client.set_nodelay(true);
    while let Ok(Some(())) = timeout(EXCHANGE_LIMIT, exchange(&mut client, &zone)).await {}
}

async fn exchange(client: &mut TcpStream, zone: &ClusterZone) -> Option<()> {
    let mut query = vec![0; client.read_u16().await.ok()?.into()];
    client.read_exact(&mut query).await.ok()?;
    let reply = reply(&DnsQuery::read(&query)?, u16::MAX, zone).await;
    client
        .write_all(&[&u16::try_from(reply.len()).ok()?.to_be_bytes()[..], &reply].concat())
        .await
        .ok()
}

async fn reply(query: &DnsQuery, limit: u16, zone: &ClusterZone) -> Vec<u8> {
    let found = match query.error {
        Some(error) => Err(error),
        None => zone.answer(&query.labels, query.kind).await,
    };
    query.reply(found, limit)
}
