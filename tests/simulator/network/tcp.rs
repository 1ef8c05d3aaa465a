//! Simulates TCP. Bytes wait while a link is cut, and a closed end is noticed once the link works.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pando_node_host::simulated::{Connections, SimulatedStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

use super::{address, machine_at};
use crate::surroundings::{Shared, shared};

/// The kernel repeats the first packet of a connection after this time.
const SYN_AGAIN: Duration = Duration::from_secs(1);

type Listener = mpsc::UnboundedSender<(Box<dyn SimulatedStream>, SocketAddr)>;

#[derive(Default)]
pub struct Streams {
    listeners: BTreeMap<usize, Listener>,
    /// The open ends. The numbers of the two ends of a connection differ in the last bit.
    ends: BTreeMap<u64, End>,
    made: u64,
}

struct End {
    machine: usize,
    peer: usize,
    under_way: Vec<u8>,
    arrived: VecDeque<u8>,
    is_peer_closed: bool,
    has_seen_close: bool,
    reader: Option<Waker>,
}

/// Listens on the port of a machine until the result is dropped.
pub fn listen(machine: usize) -> Connections {
    let (sender, connections) = mpsc::unbounded_channel();
    let _former = shared().network.tcp.listeners.insert(machine, sender);
    connections
}

/// Connects a machine to an address.
pub async fn connect(from: usize, to: SocketAddr) -> io::Result<Box<dyn SimulatedStream>> {
    let to = machine_at(to);
    tokio::time::sleep(Duration::from_millis(2)).await;
    while !shared().network.connects(from, to) {
        tokio::time::sleep(SYN_AGAIN).await;
    }
    let (listener, number) = {
        let tcp = &mut shared().network.tcp;
        tcp.made += 2;
        for (number, machine, peer) in [(tcp.made, from, to), (tcp.made + 1, to, from)] {
            let (under_way, arrived) = Default::default();
            let end = End {
                machine,
                peer,
                under_way,
                arrived,
                is_peer_closed: false,
                has_seen_close: false,
                reader: None,
            };
            tcp.ends.insert(number, end);
        }
        (tcp.listeners.get(&to).cloned(), tcp.made)
    };
    let (ours, theirs) = (Stream(number), Stream(number + 1));
    match listener.map(|listener| listener.send((Box::new(theirs), address(from)))) {
        Some(Ok(())) => Ok(Box::new(ours)),
        _ => Err(io::ErrorKind::ConnectionRefused.into()),
    }
}

/// Hands over what the links let through.
pub fn deliver(shared: &mut Shared) {
    let mut ends = std::mem::take(&mut shared.network.tcp.ends);
    for end in ends.values_mut() {
        let has_news = !end.under_way.is_empty() || end.is_peer_closed != end.has_seen_close;
        if has_news && shared.network.connects(end.machine, end.peer) {
            end.arrived.extend(end.under_way.drain(..));
            end.has_seen_close = end.is_peer_closed;
            end.reader.take().into_iter().for_each(Waker::wake);
        }
    }
    shared.network.tcp.ends = ends;
}

struct Stream(u64);

impl Stream {
    fn with_peer(&self, change: impl FnOnce(&mut End)) {
        shared().network.tcp.ends.get_mut(&(self.0 ^ 1)).map(change);
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut shared = shared();
        let end = shared
            .network
            .tcp
            .ends
            .get_mut(&self.0)
            .expect("an end lives as long as its stream");
        if end.arrived.is_empty() && !end.has_seen_close {
            end.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        let length = end.arrived.len().min(buffer.remaining());
        buffer.put_slice(&Vec::from_iter(end.arrived.drain(..length)));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.with_peer(|peer| peer.under_way.extend(bytes));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with_peer(|peer| peer.is_peer_closed = true);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.with_peer(|peer| peer.is_peer_closed = true);
        let _end = shared().network.tcp.ends.remove(&self.0);
    }
}
