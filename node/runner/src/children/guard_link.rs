//! Manages the node's end of the socket to its guard.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use pando_node_guard::messages::{FromGuard, MESSAGE_LIMIT};
use pando_node_guard::socket::{self, Parcel};
use tokio::io::Interest;
use tokio::net::UnixDatagram;

/// The node's end of the socket.
#[derive(Debug)]
pub struct GuardLink {
    /// A SEQPACKET socket, wrapped as `UnixDatagram` only so that tokio can wait for its readiness. The functions of
    /// [`socket`] do the sending and receiving, because messages may carry descriptors.
    socket: UnixDatagram,
}

impl GuardLink {
    /// Takes over one end of a [`socket::pair`].
    pub fn new(socket: OwnedFd) -> io::Result<Self> {
        Ok(Self {
            socket: UnixDatagram::from_std(socket.into())?,
        })
    }

    /// Receives the next message, or `None` if the guard is gone. This is cancel-safe. It fails if the message cannot
    /// be decoded.
    pub async fn receive(&self, buffer: &mut Buffer) -> io::Result<Option<FromGuard>> {
        loop {
            self.socket.readable().await?;
            let received = self.socket.try_io(Interest::READABLE, || {
                socket::receive::<FromGuard>(&self.socket, &mut buffer.0)
            });
            match received {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                received => return Ok(received?.map(|(message, _)| message)),
            }
        }
    }

    /// Sends a message to the guard, or waits forever if `parcel` is `None`. If the future is dropped before it
    /// completes, the message was not sent. An error means that the guard is gone.
    pub async fn send(&self, parcel: Option<&Parcel>) -> io::Result<()> {
        let Some(parcel) = parcel else {
            return std::future::pending().await;
        };
        loop {
            self.socket.writable().await?;
            match self
                .socket
                .try_io(Interest::WRITABLE, || socket::send(&self.socket, parcel))
            {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                sent => return sent,
            }
        }
    }
}

impl AsFd for GuardLink {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// A buffer for one message.
#[derive(Debug)]
pub struct Buffer(Vec<u8>);

impl Default for Buffer {
    fn default() -> Self {
        Self(vec![0; MESSAGE_LIMIT])
    }
}
