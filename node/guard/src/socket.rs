//! Sends messages and descriptors over non-blocking SEQPACKET socket pairs.
//! A message arrives whole or not at all, and the death of the other process shows as the end of the socket.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use pando_protocol::codec::{self, CodecError};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, SocketFlags, SocketType,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::messages::MESSAGE_LIMIT;

/// The most descriptors in one message: standard output, standard error and standard input.
const MAX_DESCRIPTORS: usize = 3;

/// An encoded message with its descriptors.
#[derive(Debug)]
pub struct Parcel {
    bytes: Vec<u8>,
    descriptors: Vec<OwnedFd>,
}

impl Parcel {
    /// Encodes a message without descriptors. Fails if it exceeds [`MESSAGE_LIMIT`].
    pub fn new(message: &impl Serialize) -> Result<Self, CodecError> {
        Self::with(message, Vec::new())
    }

    /// Encodes a message with at most three descriptors. Fails if it exceeds [`MESSAGE_LIMIT`].
    pub fn with(message: &impl Serialize, descriptors: Vec<OwnedFd>) -> Result<Self, CodecError> {
        debug_assert!(descriptors.len() <= MAX_DESCRIPTORS);
        Ok(Self {
            bytes: codec::encode::<MESSAGE_LIMIT>(message)?,
            descriptors,
        })
    }
}

/// Creates a connected pair of non-blocking sockets. An exec closes them.
pub fn pair() -> io::Result<(OwnedFd, OwnedFd)> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let (one, other) = rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
    Ok((one, other))
}

/// Sends a message with its descriptors. Fails with [`io::ErrorKind::WouldBlock`] if the socket is full, in which case
/// the send can be tried again later. Any other error means that the other side is gone.
pub fn send(socket: impl AsFd, parcel: &Parcel) -> io::Result<()> {
    let descriptors: Vec<BorrowedFd<'_>> = parcel.descriptors.iter().map(AsFd::as_fd).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
    }
    let bytes = [IoSlice::new(&parcel.bytes)];
    let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
    loop {
        match rustix::net::sendmsg(&socket, &bytes, &mut control, flags) {
            Ok(_) => return Ok(()),
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Receives the next message with its descriptors. Returns `None` if the other side has closed the socket. `buffer`
/// needs [`MESSAGE_LIMIT`] bytes, unless the sender has only short messages.
///
/// Fails with [`io::ErrorKind::WouldBlock`] if no message waits, and with [`io::ErrorKind::InvalidData`] if the message
/// cannot be decoded.
pub fn receive<T: DeserializeOwned>(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
    let received = loop {
        match rustix::net::recvmsg(&socket, &mut [IoSliceMut::new(buffer)], &mut control, flags) {
            Ok(received) => break received,
            // Retry after a reset too. Linux reports one if the other side closed with unread input, but the last
            // messages of that side can still be read afterwards.
            Err(Errno::INTR | Errno::CONNRESET) => {}
            Err(error) => return Err(error.into()),
        }
    };
    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = message {
            descriptors.extend(rights);
        }
    }
    if received.bytes == 0 {
        return Ok(None);
    }
    let bytes = buffer.get(..received.bytes).unwrap_or_default();
    let message =
        codec::decode::<T, MESSAGE_LIMIT>(bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
    Ok(Some((message, descriptors)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_arrive_with_their_descriptors_and_the_end_is_seen() {
        let (here, there) = pair().unwrap();
        let mut buffer = vec![0; MESSAGE_LIMIT];
        let nothing = receive::<String>(&there, &mut buffer).unwrap_err();
        assert_eq!(nothing.kind(), io::ErrorKind::WouldBlock);
        let (read, write) = rustix::pipe::pipe().unwrap();
        send(&here, &Parcel::with(&"one", vec![write]).unwrap()).unwrap();
        send(&here, &Parcel::new(&"two").unwrap()).unwrap();
        drop(here);
        let (message, descriptors) = receive::<String>(&there, &mut buffer).unwrap().unwrap();
        assert_eq!((message.as_str(), descriptors.len()), ("one", 1));
        rustix::io::write(&descriptors[0], b"x").unwrap();
        assert_eq!(rustix::io::read(&read, &mut [0; 4]).unwrap(), 1);
        assert_eq!(receive::<String>(&there, &mut buffer).unwrap().unwrap().0, "two");
        assert!(receive::<String>(&there, &mut buffer).unwrap().is_none());
    }

    #[test]
    fn the_largest_message_fits_into_the_socket() {
        let (here, there) = pair().unwrap();
        let message = "x".repeat(MESSAGE_LIMIT - 8);
        send(&here, &Parcel::new(&message).unwrap()).unwrap();
        let mut buffer = vec![0; MESSAGE_LIMIT];
        assert_eq!(
            receive::<String>(&there, &mut buffer).unwrap().unwrap().0.len(),
            message.len()
        );
        assert!(Parcel::new(&"x".repeat(MESSAGE_LIMIT)).is_err());
    }
}
