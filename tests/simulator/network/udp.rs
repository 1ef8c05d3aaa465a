//! Simulates UDP, with delay, loss, duplicates, reordering and a limited rate. Real QUIC runs on top of it.

use std::collections::{BTreeMap, VecDeque};
use std::hash::Hash;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use super::{address, machine_at};
use crate::surroundings::{Shared, shared};

/// A thin link drops a packet that would wait longer than this many microseconds.
const LONGEST_QUEUE: u64 = 200_000;
/// The packets that wait for a process that does not read.
const RECEIVE_BUFFER: usize = 2_000;

#[derive(Default)]
pub struct Packets {
    /// By the time of arrival and the number of the packet.
    under_way: BTreeMap<(u64, u64), Packet>,
    sent: u64,
    /// The open socket of each machine.
    sockets: BTreeMap<usize, Inbox>,
    /// Until when each thin link is busy, in microseconds.
    busy_until: BTreeMap<usize, u64>,
}

struct Packet {
    from: usize,
    to: usize,
    bytes: Vec<u8>,
}

#[derive(Default)]
struct Inbox {
    packets: VecDeque<Packet>,
    reader: Option<Waker>,
}

/// Opens the socket of a machine.
pub fn open(machine: usize) -> Arc<dyn AsyncUdpSocket> {
    shared().network.udp.sockets.insert(machine, Inbox::default());
    Arc::new(Socket(machine))
}

/// Closes it, as the end of its process does.
pub fn close(machine: usize) {
    let _inbox = shared().network.udp.sockets.remove(&machine);
}

/// Hands over the packets that are due.
pub fn deliver(shared: &mut Shared) {
    while let Some(due) = shared
        .network
        .udp
        .under_way
        .first_entry()
        .filter(|first| first.key().0 <= shared.now)
    {
        let packet = due.remove();
        if shared.network.passes(packet.from, packet.to)
            && let Some(inbox) = shared.network.udp.sockets.get_mut(&packet.to)
            && inbox.packets.len() < RECEIVE_BUFFER
        {
            inbox.packets.push_back(packet);
            inbox.reader.take().into_iter().for_each(Waker::wake);
        }
    }
}

fn send(
    Shared {
        now,
        network,
        random,
        digest,
        ..
    }: &mut Shared,
    from: usize,
    to: usize,
    bytes: &[u8],
) {
    (*now, from, to, bytes.len()).hash(digest);
    let mut leaves = *now;
    if let Some(megabits) = network.ports[from].megabits.filter(|_| from != to) {
        let busy_until = network.udp.busy_until.entry(from).or_default();
        if *busy_until > *now * 1_000 + LONGEST_QUEUE {
            return;
        }
        *busy_until = (*busy_until).max(*now * 1_000) + bytes.len() as u64 * 8 / megabits;
        leaves = *busy_until / 1_000;
    }
    let loss = if from == to {
        0
    } else {
        network.ports[from].loss_percent.max(network.ports[to].loss_percent)
    };
    let copies = if random.percent(loss) {
        0
    } else {
        1 + u64::from(random.percent(loss))
    };
    for _ in 0..copies {
        let delay = 1 + if random.percent(loss) { random.within(0..20) } else { 0 };
        network.udp.sent += 1;
        network.udp.under_way.insert(
            (leaves + delay, network.udp.sent),
            Packet {
                from,
                to,
                bytes: bytes.to_vec(),
            },
        );
    }
}

#[derive(Debug)]
struct Socket(usize);

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // Ethernet carries no larger packet.
        if transmit.contents.len() <= 1_472 {
            send(
                &mut shared(),
                self.0,
                machine_at(transmit.destination),
                transmit.contents,
            );
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut shared = shared();
        let Some(inbox) = shared.network.udp.sockets.get_mut(&self.0) else {
            return Poll::Pending;
        };
        let Some(Packet { from, bytes, .. }) = inbox.packets.pop_front() else {
            inbox.reader = Some(context.waker().clone());
            return Poll::Pending;
        };
        buffers[0][..bytes.len()].copy_from_slice(&bytes);
        meta[0] = RecvMeta {
            addr: address(from),
            len: bytes.len(),
            stride: bytes.len(),
            ecn: None,
            dst_ip: None,
        };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(address(self.0))
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
