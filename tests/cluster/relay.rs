//! Puts a proxy in front of a node, with which a test drops or delays datagrams and streams.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use pando_tests::cluster::{Cluster, Options, free_address};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// What a relay does to the datagrams of one way now.
#[derive(Debug, Default)]
struct OneWayFaults {
    swallows: AtomicBool,
    /// Of 1,000 datagrams, how many are lost.
    loss: AtomicU64,
    /// Milliseconds by which each is held back, on its way there and on its way back.
    delay: AtomicU64,
    /// Datagrams that came this way.
    count: AtomicU64,
}

impl OneWayFaults {
    /// For how long the next datagram is held back; `None`: it is lost.
    fn of_next(&self) -> Option<Duration> {
        let count = self.count.fetch_add(1, Ordering::SeqCst);
        // Spread as if at random, and the same in every run.
        let draw = (count.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) % 1_000;
        let is_lost = self.swallows.load(Ordering::SeqCst) || draw < self.loss.load(Ordering::SeqCst);
        (!is_lost).then(|| Duration::from_millis(self.delay.load(Ordering::SeqCst)))
    }
}

/// Both ways of a relay.
#[derive(Debug, Default)]
struct LinkFaults {
    requests: OneWayFaults,
    replies: OneWayFaults,
}

impl OneWayFaults {
    /// By how much what comes now is held back.
    fn delay(&self) -> Duration {
        Duration::from_millis(self.delay.load(Ordering::SeqCst))
    }
}

/// A relay of UDP and, on the same port, of TCP, of which it loses nothing. Dropped, it ends.
#[derive(Debug)]
pub struct Relay {
    address: SocketAddr,
    faults: Arc<LinkFaults>,
    _task: JoinSet<()>,
}

impl Relay {
    /// A relay to a node.
    pub async fn to(target: &str) -> Self {
        let target: SocketAddr = target.parse().expect("an address");
        let address: SocketAddr = free_address("127.0.0.1").parse().expect("an address");
        let front = UdpSocket::bind(address).await.expect("a socket");
        let streams = TcpListener::bind(address).await.expect("a socket");
        let faults = Arc::new(LinkFaults::default());
        let mut task = JoinSet::new();
        task.spawn(relay(Arc::new(front), target, faults.clone()));
        task.spawn(relay_streams(streams, target, faults.clone()));
        Self {
            address,
            faults,
            _task: task,
        }
    }

    /// Where it listens.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// From now on requests pass and replies do not, or everything again.
    pub fn swallow_replies(&self, are_cut: bool) {
        self.faults.replies.swallows.store(are_cut, Ordering::SeqCst);
    }

    /// From now on nothing passes, or everything again.
    pub fn cut(&self, is_cut: bool) {
        self.faults.requests.swallows.store(is_cut, Ordering::SeqCst);
        self.swallow_replies(is_cut);
    }

    /// From now on, so many of 1,000 datagrams are lost each way, and each is held back.
    pub fn trouble(&self, loss: u64, delay: Duration) {
        for way in [&self.faults.requests, &self.faults.replies] {
            way.loss.store(loss, Ordering::SeqCst);
            way.delay
                .store(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX), Ordering::SeqCst);
        }
    }
}

async fn relay(front: Arc<UdpSocket>, target: SocketAddr, faults: Arc<LinkFaults>) {
    let mut ways: BTreeMap<SocketAddr, Arc<UdpSocket>> = BTreeMap::new();
    let mut tasks = JoinSet::new();
    let mut buffer = vec![0; 65_536];
    while let Ok((bytes, from)) = front.recv_from(&mut buffer).await {
        if let Entry::Vacant(unknown) = ways.entry(from) {
            let way = Arc::new(UdpSocket::bind("127.0.0.1:0").await.expect("a socket"));
            way.connect(target).await.expect("a way to the node");
            tasks.spawn(replies(way.clone(), front.clone(), from, faults.clone()));
            unknown.insert(way);
        }
        let Some(delay) = faults.requests.of_next() else {
            continue;
        };
        let (way, datagram) = (ways[&from].clone(), buffer[..bytes].to_vec());
        tasks.spawn(async move {
            tokio::time::sleep(delay).await;
            _ = way.send(&datagram).await;
        });
        while tasks.try_join_next().is_some() {}
    }
}

async fn replies(way: Arc<UdpSocket>, front: Arc<UdpSocket>, to: SocketAddr, faults: Arc<LinkFaults>) {
    let mut tasks = JoinSet::new();
    let mut buffer = vec![0; 65_536];
    loop {
        // This fails once for each datagram that came before the node was listening.
        let Ok(bytes) = way.recv(&mut buffer).await else {
            continue;
        };
        let Some(delay) = faults.replies.of_next() else {
            continue;
        };
        let (front, datagram) = (front.clone(), buffer[..bytes].to_vec());
        tasks.spawn(async move {
            tokio::time::sleep(delay).await;
            _ = front.send_to(&datagram, to).await;
        });
        while tasks.try_join_next().is_some() {}
    }
}

async fn relay_streams(listener: TcpListener, target: SocketAddr, faults: Arc<LinkFaults>) {
    let mut tasks = JoinSet::new();
    while let Ok((here, _)) = listener.accept().await {
        let Ok(there) = TcpStream::connect(target).await else {
            continue;
        };
        let ((from_here, to_here), (from_there, to_there)) = (here.into_split(), there.into_split());
        tasks.spawn(pass_on(from_here, to_there, faults.clone(), |faults| &faults.requests));
        tasks.spawn(pass_on(from_there, to_here, faults.clone(), |faults| &faults.replies));
    }
}

/// Passes on what comes, each piece so much later; its end too.
async fn pass_on(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    faults: Arc<LinkFaults>,
    way: fn(&LinkFaults) -> &OneWayFaults,
) {
    let (pieces, mut held) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    let read = async move {
        let mut buffer = vec![0; 65_536];
        while let Ok(bytes @ 1..) = from.read(&mut buffer).await {
            _ = pieces.send((Instant::now() + way(&faults).delay(), buffer[..bytes].to_vec()));
        }
    };
    let write = async move {
        while let Some((due, piece)) = held.recv().await {
            tokio::time::sleep_until(due).await;
            if to.write_all(&piece).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(read, write);
}

/// Three voters in the profile `wan`, and the relay at which each of them answers.
pub async fn behind_relays() -> (Cluster, Vec<Relay>) {
    let (mut listens, mut addresses, mut relays) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..3 {
        let node = free_address("127.0.0.1");
        let relay = Relay::to(&node).await;
        addresses.push(relay.address());
        listens.push(node);
        relays.push(relay);
    }
    let flags = vec!["--network=wan".into()];
    (
        Cluster::with(Options {
            addresses,
            listens,
            flags,
            ..Options::shipped_timers()
        })
        .await,
        relays,
    )
}
