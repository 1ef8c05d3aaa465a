//! Copies the bytes of one connection in both directions.
//!
//! In a tunnel, the bytes travel in chunks that begin with their length. An empty chunk ends one direction.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::buffer::LentBuffer;
use super::tunnel::Tunnel;

const LENGTH_BYTES: usize = 2;
/// The time that the other direction has left. Without a limit, it could wait for a peer that is itself blocked in a write.
const AFTER_FAILED_WRITE: Duration = Duration::from_secs(10);

/// How one direction ended. A failed read is an error, and ends the other direction too. A failed write is `Ok(false)`,
/// because a server may answer and close without reading the whole request, and that answer must still arrive.
type Delivered = io::Result<bool>;

/// Joins a client and a child on the same node.
pub async fn directly(client: &mut TcpStream, child: &mut TcpStream) {
    reset(client);
    reset(child);
    let ((from_client, to_client), (from_child, to_child)) = (client.split(), child.split());
    if both(copy(from_client, to_child), copy(from_child, to_client)).await.is_ok() {
        close_normally(client);
        close_normally(child);
    }
}

/// Joins a socket and a tunnel. Returns whether the tunnel can carry another connection.
pub async fn through(tunnel: &mut Tunnel, socket: &mut TcpStream) -> bool {
    reset(socket);
    let ((from_tunnel, to_tunnel), (from_socket, to_socket)) = (tokio::io::split(tunnel), socket.split());
    both(pack(from_socket, to_tunnel), unpack(from_tunnel, to_socket))
        .await
        .inspect(|_| close_normally(socket))
        .unwrap_or(false)
}

/// Runs both directions, and returns whether both have delivered everything.
async fn both(one: impl Future<Output = Delivered>, other: impl Future<Output = Delivered>) -> Delivered {
    let (one, other) = (pin!(one), pin!(other));
    let (first, rest) = match select(one, other).await {
        Either::Left((first, rest)) => (first?, Either::Left(rest)),
        Either::Right((first, rest)) => (first?, Either::Right(rest)),
    };
    if first { rest.await } else { timeout(AFTER_FAILED_WRITE, rest).await?.map(|_| false) }
}

fn close_normally(socket: &TcpStream) {
    _ = rustix::net::sockopt::set_socket_linger(socket, None);
}

/// Makes the socket close with an error, so that its peer cannot take a part of the data for all of it. This is set
/// from the start of a connection, so it also holds if the node is killed.
pub fn reset(socket: &TcpStream) {
    _ = rustix::net::sockopt::set_socket_linger(socket, Some(Duration::ZERO));
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> Delivered {
    loop {
        let buffer = poll_fn(|cx| LentBuffer::poll_read(&mut from, 0, cx)).await?;
        if buffer.filled.is_empty() {
            return Ok(to.shutdown().await.is_ok());
        }
        if to.write_all(buffer.data()).await.is_err() {
            return Ok(false);
        }
    }
}

async fn pack(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> Delivered {
    loop {
        let mut buffer = poll_fn(|cx| LentBuffer::poll_read(&mut from, LENGTH_BYTES, cx)).await?;
        let length = u16::try_from(buffer.filled.len()).map_err(io::Error::other)?;
        buffer.bytes[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
        let written = to.write_all(&buffer.bytes[..buffer.filled.end]).await;
        drop(buffer);
        if written.is_err() || to.flush().await.is_err() {
            return Ok(false);
        }
        if length == 0 {
            return Ok(true);
        }
    }
}

async fn unpack(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> Delivered {
    while let Some(chunk) = read_chunk(&mut from).await? {
        if to.write_all(chunk.data()).await.is_err() {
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
    async fn only_a_failed_write_limits_the_time_of_the_other_direction() {
        let slow = async || {
            tokio::time::sleep(AFTER_FAILED_WRITE * 2).await;
            Ok(true)
        };
        assert!(both(slow(), async { Ok(true) }).await.unwrap());
        assert_eq!(both(slow(), async { Ok(false) }).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
