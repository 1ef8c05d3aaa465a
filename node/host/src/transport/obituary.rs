//! Sends an obituary with blocking calls, because the guard has no async runtime and no further threads.
#![expect(clippy::disallowed_types, reason = "the guard has no runtime")]

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use pando_client::frames::FrameBuffer;
use pando_client::identity::Identity;
use pando_client::tls;
use pando_protocol::codec::{self, FRAME_LIMIT};
use pando_protocol::ids::{ClusterId, NodeName};
use pando_protocol::session::{Obituary, ObituaryReply};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use super::handshake_id;
use super::liveness::FirstMessage;

/// Reports to `voter` at `address` (`host:port`) that all processes of a session are gone, and waits for the reply. The
/// call may be repeated, at any voter. A voter of another cluster than `cluster` refuses the connection.
///
/// `limit` bounds everything except the lookup of a host name, for which the system's resolver has its own timeouts. A
/// numeric address needs no lookup.
///
/// The obituary may have been recorded even if this returns an error, such as [`io::ErrorKind::TimedOut`] after
/// `limit`.
pub fn send(
    identity: &Identity,
    cluster: Option<ClusterId>,
    address: &str,
    voter: &NodeName,
    obituary: &Obituary,
    limit: Duration,
) -> io::Result<ObituaryReply> {
    let end = Instant::now() + limit;
    let socket = Timed {
        socket: connect(address, end)?,
        end,
    };
    let server_name = ServerName::try_from(identity.server_name(voter)).map_err(io::Error::other)?;
    let session =
        ClientConnection::new(handshake_id::client(identity, cluster), server_name).map_err(io::Error::other)?;
    let mut stream = StreamOwned::new(session, socket);
    let frame = codec::frame(&FirstMessage::Obituary(obituary.clone())).map_err(io::Error::other)?;
    stream
        .write_all(&frame)
        .and_then(|()| stream.flush())
        .map_err(tls::in_words)?;
    receive(&mut stream).map_err(tls::in_words)
}

fn connect(address: &str, end: Instant) -> io::Result<TcpStream> {
    let mut last = io::Error::new(
        io::ErrorKind::NotFound,
        format!("{address} does not resolve to an address"),
    );
    let peers: Vec<_> = address.to_socket_addrs()?.collect();
    for (index, peer) in peers.iter().enumerate() {
        let share = left(end)? / u32::try_from(peers.len() - index).unwrap_or(u32::MAX);
        let connected = TcpStream::connect_timeout(peer, share.max(Duration::from_millis(1)));
        match connected.and_then(|socket| super::tcp::refuse_itself(&socket).map(|()| socket)) {
            Ok(socket) => {
                socket.set_nodelay(true)?;
                return Ok(socket);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn receive(stream: &mut StreamOwned<ClientConnection, Timed>) -> io::Result<ObituaryReply> {
    let mut buffer = FrameBuffer::default();
    let mut piece = [0; 256];
    loop {
        if let Some(body) = buffer.take().map_err(io::Error::other)? {
            return codec::decode::<_, FRAME_LIMIT>(&body).map_err(io::Error::other);
        }
        match stream.read(&mut piece)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => buffer.push(&piece[..read]),
        }
    }
}

/// A socket with one deadline for all reads and writes together, however slowly the peer sends.
struct Timed {
    socket: TcpStream,
    end: Instant,
}

impl Read for Timed {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.socket.set_read_timeout(Some(left(self.end)?))?;
        self.socket.read(into).map_err(in_time)
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.set_write_timeout(Some(left(self.end)?))?;
        self.socket.write(bytes).map_err(in_time)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}

fn left(end: Instant) -> io::Result<Duration> {
    let left = end.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(late()) } else { Ok(left) }
}

/// A blocking socket says "would block" when its time-out is over.
fn in_time(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::WouldBlock {
        late()
    } else {
        error
    }
}

fn late() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the voter did not answer in time")
}

#[cfg(test)]
mod tests {
    use pando_client::identity::Role;
    use pando_protocol::ids::SessionId;

    use super::*;
    use crate::transport::fixture::Cluster;

    #[test]
    fn a_voter_that_never_answers_costs_no_more_than_the_limit() {
        let cluster = Cluster::new("grove");
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let identity = cluster.identity("n2", Role::Node);
        let obituary = Obituary {
            node: "n2".parse().unwrap(),
            session: SessionId(1),
            how: "exit 70".to_owned(),
        };
        let begun = Instant::now();
        let error = send(
            &identity,
            None,
            &address,
            &"n1".parse().unwrap(),
            &obituary,
            Duration::from_millis(200),
        )
        .unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(begun.elapsed() < Duration::from_secs(2));
    }
}
