//! Gets the listening socket of a service, even if several nodes share a machine.
//!
//! The node that accepts the clients also holds an abstract Unix socket that is named after the address. The other nodes
//! connect to it and receive a copy of the listening socket. If the holder dies, one of them takes its name and continues
//! to accept. The port stays open meanwhile, so no client is refused.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use pando_client::confined_peers::may_be_confined;
use pando_protocol::pauses::Pauses;
use pando_protocol::service::UnservedAddress;
use rustix::cmsg_space;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Forwarder;

/// A port that is taken is tried again this often. The first tries follow faster, because another node may be taking it.
const RETRY_EVERY: Duration = Duration::from_millis(500);
/// The holder has this long to send the socket.
const SEND_SOCKET_LIMIT: Duration = Duration::from_secs(5);
/// The clients that the kernel keeps waiting while the node is at its limit.
const BACKLOG: u32 = 4_096;

/// The right to accept the clients of a service on this machine.
pub struct ServiceListener {
    clients: TcpListener,
    name: UnixListener,
    standbys: JoinSet<()>,
}

impl ServiceListener {
    /// Waits until this node may serve the address. Meanwhile it reports why it cannot, if that is so.
    #[expect(clippy::disallowed_methods, reason = "an abstract socket has no file")]
    pub async fn acquire(forwarder: &Forwarder, mut address: SocketAddr, mut copy: Option<OwnedFd>) -> Self {
        if address.ip() == Ipv4Addr::LOCALHOST && forwarder.published_ports.contains(&address.port()) {
            address.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        let name = format!("\0pando-service-{address}");
        let mut pauses = Pauses::doubling(Duration::from_millis(1), RETRY_EVERY);
        loop {
            let error = match UnixListener::bind(&name) {
                Ok(name) => match listen(address, copy.take()) {
                    Ok(clients) => {
                        report(forwarder, address, None);
                        tracing::info!(%address, "this node accepts the clients of a service");
                        return Self {
                            clients,
                            name,
                            standbys: JoinSet::new(),
                        };
                    }
                    Err(error) => error,
                },
                Err(taken) => match timeout(SEND_SOCKET_LIMIT, stand_by(forwarder, &name)).await {
                    Ok(Some((socket, holder))) => {
                        copy = Some(socket);
                        pauses.reset();
                        report(forwarder, address, None);
                        until_closed(holder).await;
                        continue;
                    }
                    _ => taken,
                },
            };
            let pause = pauses.next_pause();
            if pause > RETRY_EVERY / 10 {
                report(forwarder, address, Some(&error));
            }
            sleep(pause).await;
        }
    }

    /// Gives the right up, and returns the listening socket.
    pub fn into_socket(self) -> TcpListener {
        self.clients
    }

    /// The clients that wait in the kernel.
    pub fn backlog(&self) -> u32 {
        super::sys::backlog(self.clients.as_fd())
    }

    /// The next client and its address. `own` is the address that this node advertises.
    pub async fn accept(&mut self, own: &str) -> (TcpStream, SocketAddr) {
        loop {
            let failed = tokio::select! {
                accepted = self.clients.accept() => match accepted {
                    Ok(client) => return client,
                    Err(error) => error.kind() != io::ErrorKind::ConnectionAborted,
                },
                accepted = self.name.accept() => accepted.map(|(standby, _)| self.share(standby, own)).is_err(),
                Some(_) = self.standbys.join_next() => false,
            };
            if failed {
                // The node has no descriptor left, so another try would fail too.
                sleep(RETRY_EVERY).await;
            }
        }
    }

    fn share(&mut self, standby: UnixStream, own: &str) {
        let sockets = [self.clients.as_fd()];
        let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
        let mut attached = SendAncillaryBuffer::new(&mut space);
        attached.push(SendAncillaryMessage::ScmRights(&sockets));
        if may_be_node(&standby)
            && sendmsg(
                &standby,
                &[IoSlice::new(own.as_bytes())],
                &mut attached,
                SendFlags::NOSIGNAL,
            )
            .is_ok()
        {
            self.standbys.spawn(until_closed(standby));
        }
    }
}

fn listen(address: SocketAddr, copy: Option<OwnedFd>) -> io::Result<TcpListener> {
    if let Some(copy) = copy {
        return TcpListener::from_std(copy.into());
    }
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// A copy of the listening socket and a connection to its holder, if the holder is a node of this cluster.
async fn stand_by(forwarder: &Forwarder, name: &str) -> Option<(OwnedFd, UnixStream)> {
    let holder = UnixStream::connect(name).await.ok().filter(may_be_node)?;
    let receive = || {
        let mut address = [0; 512];
        let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
        let mut attached = RecvAncillaryBuffer::new(&mut space);
        let length = recvmsg(
            &holder,
            &mut [IoSliceMut::new(&mut address)],
            &mut attached,
            RecvFlags::CMSG_CLOEXEC,
        )?
        .bytes;
        let is_known = forwarder
            .routes
            .borrow()
            .nodes
            .iter()
            .any(|node| node.address.as_bytes() == &address[..length]);
        Ok(match attached.drain().next() {
            Some(RecvAncillaryMessage::ScmRights(mut sockets)) if is_known => sockets.next(),
            _ => None,
        })
    };
    let socket = holder.async_io(Interest::READABLE, receive).await.ok()??;
    Some((socket, holder))
}

/// An abstract socket has no permissions of its own, so this refuses other users and confined children.
fn may_be_node(peer: &UnixStream) -> bool {
    let own = rustix::process::geteuid().as_raw();
    peer.peer_cred().is_ok_and(|peer| peer.uid() == own) && !may_be_confined(peer)
}

async fn until_closed(mut peer: UnixStream) {
    _ = peer.read_u8().await;
}

fn report(forwarder: &Forwarder, address: SocketAddr, error: Option<&io::Error>) {
    let path = forwarder
        .routes
        .borrow()
        .service(address.port())
        .map(|service| service.path.clone());
    let Some((path, error)) = path.zip(error) else {
        return forwarder.unserved.send_modify(|all| _ = all.remove(&address.port()));
    };
    let why = match error.kind() {
        io::ErrorKind::AddrInUse => "another program uses the port; stop it, or change service.port".into(),
        io::ErrorKind::AddrNotAvailable => "this machine does not have that IP address; check service.address".into(),
        io::ErrorKind::PermissionDenied => "the node needs CAP_NET_BIND_SERVICE for a port below 1024".into(),
        _ => error.to_string(),
    };
    let problem = UnservedAddress {
        path,
        address: address.to_string(),
        why,
    };
    forwarder.unserved.send_modify(|all| {
        if all.insert(address.port(), problem.clone()).is_none() {
            tracing::warn!(%problem, "a service address is not served here; the node keeps trying");
        }
    });
    forwarder.report_troubles();
}
