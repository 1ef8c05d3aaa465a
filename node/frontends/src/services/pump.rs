//! Copies the bytes of one forwarded connection in both directions.
//!
//! In a tunnel, the bytes travel in chunks that begin with their length. An empty chunk ends one direction.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use pando_node_runner::children::{ChildConnection, ConnectionTraffic};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::buffer::LentBuffer;
use super::tunnel::Tunnel;

const LENGTH_BYTES: usize = 2;
/// The time that the other direction has left. Without a limit, it could wait for a peer that is itself blocked in a write.
const AFTER_FAILED_WRITE: Duration = Duration::from_secs(10);
/// A server may answer early and then reset the connection. A reset discards what is still unsent, and makes a client give
/// up in the middle of its upload. So the answer gets this lead.
const BEFORE_RESET: Duration = Duration::from_millis(250);

/// How one direction ended. A failed read is an error, and ends the other direction too. A failed write is `Ok(false)`,
/// because a server may answer and close without reading the whole request, and that answer must still arrive.
type Delivered = io::Result<bool>;

/// Joins a client and a child on the same node.
pub async fn directly(client: &mut TcpStream, mut child: ChildConnection) {
    reset(client);
    reset(&child.socket);
    let (from_client, to_client) = client.split();
    let (from_child, to_child) = child.socket.split();
    let up = Flow::ToChild(&child.traffic);
    let down = Flow::FromChild(&child.traffic);
    let ended = both(copy(from_client, to_child, up), copy(from_child, to_client, down)).await;
    if ended.is_ok() {
        close_normally(client);
        close_normally(&child.socket);
    }
    drop(child);
    let_client_read(client, &ended).await;
}

/// Joins a client and a tunnel. Returns whether the tunnel can carry another connection.
pub async fn for_client(tunnel: &mut Tunnel, client: &mut TcpStream) -> bool {
    let ended = through(tunnel, client, Flow::Unwatched, Flow::Unwatched).await;
    let_client_read(client, &ended).await;
    ended.unwrap_or(false)
}

/// Joins a tunnel and a child. Returns whether the tunnel can carry another connection.
pub async fn for_child(tunnel: &mut Tunnel, mut child: ChildConnection) -> bool {
    let up = Flow::ToChild(&child.traffic);
    let down = Flow::FromChild(&child.traffic);
    let is_reusable = through(tunnel, &mut child.socket, down, up).await.unwrap_or(false);
    let has_child_left = child.socket.peer_addr().is_err();
    drop(child);
    if !is_reusable && has_child_left {
        sleep(BEFORE_RESET).await;
    }
    is_reusable
}

async fn through(tunnel: &mut Tunnel, socket: &mut TcpStream, out: Flow<'_>, back: Flow<'_>) -> Delivered {
    reset(socket);
    let (from_tunnel, to_tunnel) = tokio::io::split(tunnel);
    let (from_socket, to_socket) = socket.split();
    let ended = both(pack(from_socket, to_tunnel, out), unpack(from_tunnel, to_socket, back)).await;
    ended.inspect(|_| close_normally(socket))
}

/// A socket that closes with unread data sends a reset, even if it closes normally.
async fn let_client_read(client: &TcpStream, ended: &Delivered) {
    if !matches!(ended, Ok(true)) && client.peer_addr().is_ok() {
        sleep(BEFORE_RESET).await;
    }
}

/// One direction of a connection. The node of the child watches it, to tell idle connections from busy ones.
#[derive(Clone, Copy)]
enum Flow<'t> {
    ToChild(&'t ConnectionTraffic),
    FromChild(&'t ConnectionTraffic),
    Unwatched,
}

impl Flow<'_> {
    async fn write(self, to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::ToChild(traffic) => traffic.client_sends(),
            Self::FromChild(traffic) => traffic.child_sends(),
            Self::Unwatched => {}
        }
        to.write_all(bytes).await?;
        to.flush().await?;
        if let Self::FromChild(traffic) = self {
            traffic.answer_passed();
        }
        Ok(())
    }
}

/// Runs both directions, and returns whether both have delivered everything.
async fn both(one: impl Future<Output = Delivered>, other: impl Future<Output = Delivered>) -> Delivered {
    let one = pin!(one);
    let other = pin!(other);
    let (first, rest) = match select(one, other).await {
        Either::Left((first, rest)) => (first?, Either::Left(rest)),
        Either::Right((first, rest)) => (first?, Either::Right(rest)),
    };
    if first {
        rest.await
    } else {
        timeout(AFTER_FAILED_WRITE, rest).await?.map(|_| false)
    }
}

fn close_normally(socket: &TcpStream) {
    _ = rustix::net::sockopt::set_socket_linger(socket, None);
}

/// Makes the socket close with an error, so that its peer cannot take a part of the data for all of it. This is set
/// from the start of a connection, so it also holds if the node is killed.
pub fn reset(socket: &TcpStream) {
    _ = rustix::net::sockopt::set_socket_linger(socket, Some(Duration::ZERO));
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, flow: Flow<'_>) -> Delivered {
    loop {
        let buffer = poll_fn(|cx| LentBuffer::poll_read(&mut from, 0, cx)).await?;
        if buffer.filled.is_empty() {
            return Ok(to.shutdown().await.is_ok());
        }
        if flow.write(&mut to, buffer.data()).await.is_err() {
            return Ok(false);
        }
    }
}

async fn pack(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, flow: Flow<'_>) -> Delivered {
    loop {
        let mut buffer = poll_fn(|cx| LentBuffer::poll_read(&mut from, LENGTH_BYTES, cx)).await?;
        let length = u16::try_from(buffer.filled.len()).map_err(io::Error::other)?;
        buffer.bytes[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
        if flow.write(&mut to, &buffer.bytes[..buffer.filled.end]).await.is_err() {
            return Ok(false);
        }
        if length == 0 {
            return Ok(true);
        }
    }
}

async fn unpack(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, flow: Flow<'_>) -> Delivered {
    while let Some(chunk) = read_chunk(&mut from).await? {
        if flow.write(&mut to, chunk.data()).await.is_err() {
            return Ok(false);
        }
    }
    _ = to.shutdown().await;
    Ok(true)
}

/// The next chunk, or `None` if it is empty.
pub async fn read_chunk(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<LentBuffer>> {
    let length = usize::from(from.read_u16().await?);
    if length == 0 {
        return Ok(None);
    }
    let mut buffer = LentBuffer::take();
    buffer.filled.end = from.read_exact(&mut buffer.bytes[..length]).await?;
    Ok(Some(buffer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_direction_of_a_connection_gets_a_timeout_only_if_a_write_in_the_other_direction_failed() {
        let slow = async || {
            sleep(AFTER_FAILED_WRITE * 2).await;
            Ok(true)
        };
        assert!(both(slow(), async { Ok(true) }).await.unwrap());
        assert_eq!(
            both(slow(), async { Ok(false) }).await.unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
    }
}
