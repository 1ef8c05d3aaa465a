//! Gives each service one address on every node. See `docs/addresses.md`.
//!
//! ```text
//!   client ──► entry ══ tunnel, mutual TLS ══► target ──► child, on loopback
//!                ▲ └─────────────────────────────────────► child on the same node
//!              routes ◄── session ◄── the leader's state
//! ```
//!
//! The entry node reads nothing from a client until a child has accepted the connection. It can therefore try one worker
//! after the other, and no byte is ever sent twice.

mod buffer;
mod counts;
mod dns;
mod entry;
mod failures;
mod handover;
mod listener;
mod pump;
mod routes;
mod silence;
mod sys;
mod target;
mod tunnel;

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use pando_node_api::handlers::local::LocalChildren;
use pando_node_api::{CarriedConnections, UnservedAddresses};
use pando_node_consensus::troubles::{TroubleKind, Troubles};
use pando_node_host::threads::forwarding;
use pando_node_host::transport::Credentials;
use pando_node_runner::children::PortBoard;
use pando_protocol::ids::NodeName;
use pando_protocol::service::RoutingTable;
use rustix::process::{Resource, getrlimit};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

pub use self::counts::{ResetReason, ServiceCounts, ServiceFigures};
pub use self::dns::{DnsSockets, SavedDns};
pub use self::handover::{SavedServices, ServiceHandover};
pub use self::routes::derive_routes;
use self::tunnel::{HandshakePermits, SPARE_FOR, SpareTunnels};

/// When the node stops, the connections of its clients have this long to end.
const LAST_CONNECTIONS: Duration = Duration::from_secs(1);

/// What all forwarded connections of a node share.
struct Forwarder {
    own: NodeName,
    advertise: String,
    credentials: Credentials,
    routes: watch::Receiver<Arc<RoutingTable>>,
    children: PortBoard,
    local: LocalChildren,
    /// The configured lease. The one in use may be longer.
    lease: Duration,
    published_ports: Vec<u16>,
    carried: CarriedConnections,
    unserved: UnservedAddresses,
    spare: SpareTunnels,
    handshakes: HandshakePermits,
    /// Among them are the nodes that are tried last.
    troubles: Troubles,
    counts: ServiceCounts,
    /// The time for the first try to reach a worker.
    dial: Duration,
    /// The most connections of clients, and the most tunnels from other nodes.
    limit: usize,
    client_places: Arc<Semaphore>,
    clients: TaskTracker,
    handover: ServiceHandover,
}

impl Forwarder {
    /// One service cannot take all places, so the others stay reachable.
    fn places_of_one_service(&self) -> Semaphore {
        Semaphore::new(self.limit * 3 / 4)
    }

    fn report_troubles(&self) {
        let figures = self.counts.read();
        let full: Vec<_> = figures
            .iter()
            .filter(|one| one.queued > 0)
            .map(|one| one.path.as_str())
            .collect();
        let own = &self.own;
        let message = format!(
            "{own} has reached its limit of connections, so new clients of {} wait",
            full.join(", ")
        );
        self.troubles.set(
            TroubleKind::ServiceFull,
            (!full.is_empty()).then(|| (own.clone(), message)),
        );
        let taken = Vec::from_iter(
            self.unserved
                .borrow()
                .values()
                .map(|address| format!("{own} {address}")),
        );
        let trouble = self.unserved.borrow().values().next().map(|first| {
            let mut trouble = TroubleKind::AddressTaken.on(own.clone(), taken.join("; "));
            trouble.path = Some(first.path.clone());
            trouble
        });
        self.troubles.set_detailed(TroubleKind::AddressTaken, trouble);
    }
}

/// The parts of a node that its services need.
pub struct ServiceSetup {
    /// This node.
    pub own: NodeName,
    /// The address at which other nodes reach it.
    pub advertise: String,
    /// Its certificate.
    pub credentials: Credentials,
    /// Where the services run.
    pub routes: watch::Receiver<Arc<RoutingTable>>,
    /// Its children.
    pub children: LocalChildren,
    /// Its configured lease.
    pub lease: Duration,
    /// The ports of the services that it opens to other machines.
    pub published_ports: Vec<u16>,
    /// Receives the connections that pass through it.
    pub carried: CarriedConnections,
    /// Receives the addresses on which it cannot listen.
    pub unserved: UnservedAddresses,
    /// Its troubles.
    pub troubles: Troubles,
    /// Receives the counts of its connections.
    pub counts: ServiceCounts,
    /// The time for the first try to reach a worker.
    pub dial: Duration,
    /// The bytes of memory that it may use.
    pub memory: u64,
    /// Has the sockets of the node's previous program, and gets those for the next one.
    pub handover: ServiceHandover,
}

/// Serves the addresses of all services, and the tunnels that other nodes dial, until `stop`.
pub fn serve(
    setup: ServiceSetup,
    tunnels: mpsc::Receiver<TcpStream>,
    stop: CancellationToken,
) -> impl Future<Output = ()> {
    let ServiceSetup {
        own,
        advertise,
        credentials,
        routes,
        children,
        lease,
        published_ports,
        carried,
        unserved,
        troubles,
        counts,
        dial,
        memory,
        handover,
    } = setup;
    let limit = connection_limit(memory);
    let forwarder = Arc::new(Forwarder {
        own,
        advertise,
        credentials,
        routes,
        children: children.board().ports.clone(),
        local: children,
        lease,
        published_ports,
        carried,
        unserved,
        spare: SpareTunnels::new(limit / 4),
        handshakes: HandshakePermits::new(dial),
        troubles,
        counts,
        dial,
        limit,
        client_places: Arc::new(Semaphore::new(limit)),
        clients: TaskTracker::new(),
        handover,
    });
    async move {
        let serving = async {
            tokio::join!(
                follow_routes(&forwarder),
                target::serve(&forwarder, tunnels),
                failures::watch(&forwarder)
            )
        };
        stop.run_until_cancelled(serving).await;
        forwarder.clients.close();
        // A handover has waited for the connections already.
        _ = forwarder
            .handover
            .begun
            .run_until_cancelled(timeout(LAST_CONNECTIONS, forwarder.clients.wait()))
            .await;
    }
}

/// Keeps one listening task for each service.
async fn follow_routes(forwarder: &Arc<Forwarder>) {
    let mut routes = forwarder.routes.clone();
    let mut inherited = forwarder.handover.take_sockets();
    let mut listening = BTreeMap::<_, AbortOnDropHandle<()>>::new();
    let mut cleanups = interval(SPARE_FOR);
    cleanups.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let wanted: Vec<_> = routes
            .borrow_and_update()
            .services
            .iter()
            .map(|service| service.address)
            .collect();
        let gone: Vec<_> = listening
            .extract_if(.., |address, _| !wanted.contains(address))
            .collect();
        for (address, task) in gone {
            // The same port may be needed again at once, with another IP address.
            task.abort();
            _ = task.await;
            forwarder.unserved.send_modify(|all| _ = all.remove(&address.port()));
        }
        forwarder.counts.follow(&routes.borrow(), forwarder.limit * 3 / 4);
        forwarder.report_troubles();
        for address in wanted {
            let listen = || {
                let serving = entry::serve(forwarder.clone(), address, inherited.listeners.remove(&address));
                AbortOnDropHandle::new(forwarding().spawn(forwarder.handover.busy.track_future(serving)))
            };
            listening.entry(address).or_insert_with(listen);
        }
        for client in std::mem::take(&mut inherited).clients {
            forwarder.resume_client(client);
        }
        tokio::select! {
            changed = routes.changed() => if changed.is_err() { return },
            _ = cleanups.tick(), if !listening.is_empty() || !forwarder.spare.is_empty() => forwarder.spare.close_old(),
        }
    }
}

/// A connection takes two descriptors, and at worst about 256 KiB. Clients and tunnels together thus leave about half of
/// the descriptors and half of the memory to the rest of the node.
fn connection_limit(memory: u64) -> usize {
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (descriptors / 8).min(memory >> 20).clamp(4, 50_000) as usize
}
