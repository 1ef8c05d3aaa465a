//! Hands the node socket over to the node's next program. The connections stay open, because children do not reconnect.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, MutexGuard, PoisonError};

use pando_node_host::handover::{DescriptorNumber, InheritedDescriptors, KeptDescriptors};
use pando_protocol::added;
use pando_protocol::child::{ErrorKind, Response};
use serde::{Deserialize, Serialize};

use super::NodeSocket;

/// A connection that nobody serves at the moment.
#[derive(Debug)]
pub(super) struct PausedConnection {
    pub stream: UnixStream,
    /// The input to handle before that in the socket. It begins with the line that has the secret.
    pub unread: Vec<u8>,
    pub unwritten: Vec<u8>,
}

/// The node socket in a handover.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedNodeSocket {
    listener: DescriptorNumber,
    name: String,
    connections: Vec<SavedConnection>,
    /// Only a node with a guard before 0.10 sends this second socket. It restarts, so the socket is not used.
    #[serde(default, with = "added::PaddedListener")]
    padded: Option<DescriptorNumber>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedConnection {
    stream: DescriptorNumber,
    unread: Vec<u8>,
    unwritten: Vec<u8>,
}

impl NodeSocket {
    /// Saves the socket for the next program.
    pub fn save(self, kept: &mut KeptDescriptors) -> SavedNodeSocket {
        let listener = kept.keep(self.listener);
        let save = |PausedConnection {
                        stream,
                        unread,
                        unwritten,
                    }| SavedConnection {
            stream: kept.keep(stream),
            unread,
            unwritten,
        };
        SavedNodeSocket {
            listener,
            name: self.name,
            connections: self.paused.into_iter().map(save).collect(),
            padded: None,
        }
    }

    /// Takes over the socket of the previous program.
    pub fn resume(saved: SavedNodeSocket, inherited: &mut InheritedDescriptors) -> io::Result<Self> {
        let mut paused = Vec::new();
        for SavedConnection {
            stream,
            unread,
            unwritten,
        } in saved.connections
        {
            paused.push(PausedConnection {
                stream: inherited.take(stream)?.into(),
                unread,
                unwritten,
            });
        }
        Ok(Self {
            listener: inherited.take(saved.listener)?.into(),
            name: saved.name,
            paused,
        })
    }
}

/// Counts the requests of a connection that have no response yet, by their `ref`.
#[derive(Default)]
pub(super) struct Unanswered(Mutex<BTreeMap<u64, usize>>);

impl Unanswered {
    pub fn add(&self, reference: u64) {
        *self.lock().entry(reference).or_default() += 1;
    }

    pub fn remove(&self, reference: u64) {
        let mut all = self.lock();
        if let Some(count @ 2..) = all.remove(&reference) {
            all.insert(reference, count - 1);
        }
    }

    /// Answers each request with the error that its outcome is unknown.
    pub fn give_up(self, lines: &mut Vec<u8>) {
        let why = "the node was upgraded during this request: it may or may not have taken effect; use an id to repeat it safely";
        for (reference, count) in self.lock().iter() {
            for _ in 0..*count {
                Response::Error(ErrorKind::Unavailable.because(why)).write(Some(*reference), lines);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::SocketAddr;

    use super::*;

    fn hand_over(socket: NodeSocket) -> NodeSocket {
        let mut kept = KeptDescriptors::default();
        let saved = socket.save(&mut kept);
        let copies = kept.iter().map(|fd| (fd.as_raw_fd(), fd.try_clone_to_owned().unwrap()));
        NodeSocket::resume(saved, &mut InheritedDescriptors(copies.collect())).unwrap()
    }

    fn connect(name: &str) -> io::Result<UnixStream> {
        UnixStream::connect_addr(&SocketAddr::from_abstract_name(name)?)
    }

    #[test]
    fn the_socket_is_reached_under_its_name_after_a_handover() {
        let before = NodeSocket::open().unwrap();
        let name = before.name().to_owned();
        let socket = hand_over(before);
        assert_eq!(socket.name(), name);
        connect(&name[1..]).unwrap();
        socket.listener.accept().unwrap();
    }
}
