//! Holds the network, disks and time that all simulated machines share, and the node's interface to them.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use pando_node_host::disk::DiskSpace;
use pando_node_host::simulated::{Connections, SimulatedStream, Simulator, Work};
use quinn::AsyncUdpSocket;

use crate::network::{self, Network};
use crate::random::Random;

/// The state that the code of a node can reach.
pub struct Shared {
    /// The global time in milliseconds. No machine can read it.
    pub now: u64,
    /// The machine whose code runs.
    pub current: usize,
    pub network: Network,
    pub disks: Vec<PlayedDisk>,
    pub random: Random,
    /// Sums up every packet and every event. Two runs of one seed must agree on it.
    pub digest: DefaultHasher,
    pub prints_trace: bool,
    /// How many times as long leases and elections take as with `--network lan`.
    pub scale: u64,
    /// The most by which a stored lease has exceeded the configured one so far.
    pub extra_lease_ms: u64,
    /// The largest factor so far by which the size of the cluster has stretched the beats and the timeouts of sessions.
    pub growth: u64,
    /// The first broken promise, as its name and the details.
    pub violation: Option<(&'static str, String)>,
}

#[derive(Debug, Clone, Copy)]
pub struct PlayedDisk {
    pub sync_ms: u64,
    pub is_frozen: bool,
    /// Whether the disk is full, and the node has no reserve left.
    pub is_full: bool,
}

impl PlayedDisk {
    pub fn takes_writes(self) -> bool {
        !self.is_frozen && !self.is_full
    }
}

/// A process has one run, so one value serves all machines.
pub fn shared() -> MutexGuard<'static, Shared> {
    static SHARED: LazyLock<Mutex<Shared>> = LazyLock::new(|| {
        Mutex::new(Shared {
            now: 0,
            current: 0,
            network: Network::default(),
            disks: Vec::new(),
            random: Random::new(0, 0),
            digest: DefaultHasher::new(),
            prints_trace: false,
            scale: 1,
            extra_lease_ms: 0,
            growth: 1,
            violation: None,
        })
    });
    SHARED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The global time in milliseconds.
pub fn now() -> u64 {
    shared().now
}

/// A time that depends on leases or elections, for the network of this run.
pub fn scaled(milliseconds: u64) -> u64 {
    milliseconds * shared().scale
}

/// The same for a time that includes the wait for the end of a lease.
pub fn with_lease(milliseconds: u64) -> u64 {
    let extra = shared().extra_lease_ms;
    scaled(milliseconds) + extra
}

/// Adds an event to the trace.
pub fn trace(event: impl AsRef<str>) {
    let (mut shared, event) = (shared(), event.as_ref());
    (shared.now, event).hash(&mut shared.digest);
    if shared.prints_trace {
        println!("{:>6} {event}", shared.now);
    }
}

/// The digest of the run so far.
pub fn digest() -> u64 {
    shared().digest.finish()
}

/// Ends the run after this millisecond, because a promise is broken.
pub fn violate(promise: &'static str, details: String) {
    let mut shared = shared();
    let details = format!("at {} ms, {details}", shared.now);
    shared.violation.get_or_insert((promise, details));
}

/// What the nodes get in place of threads and sockets.
pub struct Played;

impl Simulator for Played {
    fn wait(&self, work: Work) -> BoxFuture<'static, ()> {
        let (machine, takes) = {
            let mut shared = shared();
            let sync_ms = shared.disks[shared.current].sync_ms;
            let jitter = shared.random.within(0..2);
            (shared.current, jitter + if work == Work::Write { sync_ms } else { 0 })
        };
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(takes)).await;
            while work == Work::Write && shared().disks[machine].is_frozen {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
    }

    fn disk_space(&self) -> DiskSpace {
        let shared = shared();
        let size = 1 << 40;
        DiskSpace {
            size,
            free: if shared.disks[shared.current].is_full { 0 } else { size },
            ..DiskSpace::default()
        }
    }

    fn udp_socket(&self) -> Arc<dyn AsyncUdpSocket> {
        let machine = shared().current;
        network::udp::open(machine)
    }

    fn listen(&self) -> Connections {
        let machine = shared().current;
        network::tcp::listen(machine)
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn SimulatedStream>>> {
        let machine = shared().current;
        Box::pin(network::tcp::connect(machine, address))
    }
}
