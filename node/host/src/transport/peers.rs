//! Manages the pool of connections to other nodes.
//! It has one connection for each lane and node, and all callers share one dial.
//!
//! ```text
//!   absent ──asked──► dialling (a task of its own) ──► up ──closed──► absent
//!                          └──failed──► backing off (50 to 200 ms) ──asked──► dialling
//! ```
//!
//! A caller that gives up does not cancel the dial. Heartbeats give up after 50 ms, and a TLS handshake that restarted
//! so often might never finish.
//!
//! A node may have moved. So a dial also tries the address that the node last advertised, and the one in `--voters`.
//! Each dial ends with `id_exchange`, which refuses a node of another cluster.

mod contacts;

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use pando_client::frames::{self, FrameReader, FrameWriter};
use pando_client::identity::{Identity, peer_made_at};
use pando_client::quic::{self, CloseCode, Purpose, Tuning};
use pando_protocol::ids::NodeName;
use pando_protocol::message::Channel;
use pando_protocol::pauses::Pauses;
use quinn::{Connection, Endpoint};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::{debug, warn};

use self::contacts::ContactSignals;
pub use self::contacts::Contacts;
use super::cluster_id_check::ConnectionEnds;
use super::id_exchange::{self, Updates};
use super::node_port::local_address;
use super::{ClusterIdCheck, Credentials, host_names};
use crate::threads;

/// The purpose of a connection. Lanes do not share a connection, because a slow receiver holds up all streams of its
/// connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Raft's appends, votes and snapshots.
    Raft,
    /// Raft's heartbeats, which must not wait behind a large append.
    Heartbeat,
    /// A runner's session, and short questions about the cluster itself.
    Session,
    /// Single requests between nodes.
    Call,
    /// Logs and relayed reads, which a slow client may hold up, and the content of files.
    Bulk,
    /// Requests to one exact address. No other address of the node is tried.
    ExactAddress,
    /// The streams that this voter passes on for other nodes, except their beats.
    Forwarded,
    /// The speed tests of a slow leader. They get the priority of Raft, so that they do not wait behind clients.
    SpeedTest,
}

impl Lane {
    const ALL: [Self; 8] = [
        Self::Raft,
        Self::Heartbeat,
        Self::Session,
        Self::Call,
        Self::Bulk,
        Self::ExactAddress,
        Self::Forwarded,
        Self::SpeedTest,
    ];

    fn purpose(self) -> Purpose {
        match self {
            Self::Raft | Self::Forwarded | Self::SpeedTest => Purpose::Cluster,
            Self::Session => Purpose::Session,
            Self::Heartbeat => Purpose::Heartbeats,
            Self::Call | Self::ExactAddress => Purpose::Requests,
            Self::Bulk => Purpose::Bulk,
        }
    }

    /// Whether a connection stays open while it is not used.
    fn is_kept_open(self) -> bool {
        self.purpose().is_urgent() && self != Self::SpeedTest
    }
}

/// The connections of a node to its peers. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Peers(Arc<ConnectionPool>);

#[derive(Debug)]
struct ConnectionPool {
    endpoint: Endpoint,
    /// The runtime that drives urgent connections.
    urgent: Handle,
    credentials: Credentials,
    tuning: Tuning,
    /// The factor on the timeouts of new connections of [`Lane::Session`].
    stretch: watch::Sender<u32>,
    slots: Mutex<HashMap<(Lane, NodeName), Slot>>,
    contacts: ContactSignals,
}

#[derive(Debug)]
struct Slot {
    address: String,
    /// The number of failed dials since the last successful one.
    failures: u32,
    /// The reason of the last logged refusal. A refusing peer is dialled repeatedly, but each reason is logged only
    /// once.
    refused: Option<String>,
    /// When a caller last asked for the connection.
    used: Instant,
    state: DialState,
    /// The factor on the timeouts with which the connection was dialled.
    stretch: u32,
    /// The task that sends newer handshakes. It is `None` unless the node has answered the exchange of cluster ids.
    id_updates: Option<Updates>,
    /// Tells a task whether this slot still exists. Quinn's id of a connection cannot, because it is a memory address
    /// that a later connection may get again.
    alive: Arc<()>,
}

#[derive(Debug)]
enum DialState {
    Dialling(watch::Receiver<Option<Dialled>>),
    Up(Connection),
    BackingOff { until: Instant, why: String },
}

type Dialled = Result<Connection, String>;

/// What a caller has to do next.
enum DialStep {
    Take(Connection),
    Wait(watch::Receiver<Option<Dialled>>),
    BackOff { until: Instant, why: String },
}

impl Peers {
    /// A pool that dials from `endpoint` with the times of `tuning`. Urgent connections run on the caller's runtime.
    pub fn new(endpoint: Endpoint, credentials: Credentials, tuning: &Tuning) -> Self {
        Self(Arc::new(ConnectionPool {
            endpoint,
            urgent: Handle::current(),
            credentials,
            tuning: tuning.clone(),
            stretch: watch::Sender::new(1),
            slots: Mutex::default(),
            contacts: ContactSignals::default(),
        }))
    }

    /// The identity with which this node dials.
    pub fn identity(&self) -> Identity {
        self.0.credentials.now()
    }

    /// The check of cluster ids, which also knows the id of this node's cluster.
    pub fn cluster_id_check(&self) -> &ClusterIdCheck {
        self.0.credentials.cluster_id_check()
    }

    /// The certificate with which this node dials.
    pub fn credentials(&self) -> &Credentials {
        &self.0.credentials
    }

    /// Returns the connection to the node `name`. If there is none, this resolves and dials `address` (`host:port`),
    /// and checks that the certificate belongs to that node.
    ///
    /// The error is [`io::ErrorKind::TimedOut`] after `limit`. It is [`io::ErrorKind::ConnectionRefused`] if the dial
    /// fails, or if the pause after an earlier failure lasts beyond `limit`.
    pub async fn connection(
        &self,
        lane: Lane,
        name: &NodeName,
        address: &str,
        limit: Duration,
    ) -> io::Result<Connection> {
        let end = Instant::now() + limit;
        loop {
            match self.step(lane, name, address) {
                DialStep::Take(connection) => return Ok(connection),
                DialStep::BackOff { until, why } if until >= end => return Err(refused(name, address, &why)),
                DialStep::BackOff { until, .. } => sleep_until(until).await,
                DialStep::Wait(mut dialled) => {
                    let done = timeout_at(end, dialled.wait_for(Option::is_some)).await;
                    let done = done.map_err(|_| late(name, address, limit))?;
                    // The sender is dropped without a result only if the runtime shuts down.
                    let result = done.map(|done| done.clone()).unwrap_or_default();
                    let result = result.unwrap_or_else(|| Err("this node is stopping".to_owned()));
                    return result.map_err(|why| refused(name, address, &why));
                }
            }
        }
    }

    /// Whether a connection to the node `name` is open. This begins no dial.
    pub fn is_connected(&self, lane: Lane, name: &NodeName) -> bool {
        match self.slots().get(&(lane, name.clone())).map(|slot| &slot.state) {
            Some(DialState::Up(connection)) => connection.close_reason().is_none(),
            Some(DialState::Dialling(_) | DialState::BackingOff { .. }) | None => false,
        }
    }

    /// Opens a stream for `channel` to a node.
    ///
    /// This fails like [`Self::connection`], and with [`io::ErrorKind::ConnectionReset`] if the connection is lost
    /// meanwhile.
    pub async fn open(
        &self,
        lane: Lane,
        channel: Channel,
        name: &NodeName,
        address: &str,
        limit: Duration,
    ) -> io::Result<(FrameWriter, FrameReader)> {
        let end = Instant::now() + limit;
        let connection = self.connection(lane, name, address, limit).await?;
        let opened = timeout_at(end, frames::open(&connection, channel)).await;
        Ok(opened.map_err(|_| late(name, address, limit))??)
    }

    /// Sends one request on a new stream, and returns its answer. `limit` bounds each silence, not the whole transfer.
    ///
    /// This fails like [`Self::open`], and with [`io::ErrorKind::InvalidData`] if the answer cannot be decoded. After
    /// [`io::ErrorKind::TimedOut`] or [`io::ErrorKind::ConnectionReset`], the peer may have acted on the request.
    pub async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        lane: Lane,
        channel: Channel,
        name: &NodeName,
        address: &str,
        request: &Q,
        limit: Duration,
    ) -> io::Result<A> {
        let connection = self.connection(lane, name, address, limit).await?;
        match frames::call(&connection, channel, request, limit).await {
            Err(frames::FrameError::Silent(_)) => Err(late(name, address, limit)),
            answer => Ok(answer?),
        }
    }

    /// The factor on the timeouts of [`Lane::Session`]. The runner sets it to how many times its lease has grown, so that
    /// a large cluster has fewer keep-alive packets, and no stall ends the connections before the leases.
    pub fn session_stretch(&self) -> &watch::Sender<u32> {
        &self.0.stretch
    }

    /// Waits until that factor has doubled or halved since the session's connection to a node was dialled. QUIC fixes
    /// the timeouts in the handshake, so only a new connection can follow.
    pub async fn until_session_is_outdated(&self, name: &NodeName) {
        let dialled = self
            .slots()
            .get(&(Lane::Session, name.clone()))
            .map_or(1, |slot| slot.stretch);
        _ = self
            .0
            .stretch
            .subscribe()
            .wait_for(|now| *now >= dialled * 2 || now * 2 <= dialled)
            .await;
    }

    /// Makes the next caller dial anew. The old connection closes when its last stream has ended.
    pub fn retire(&self, lane: Lane, name: &NodeName) {
        self.slots()
            .retain(|key, slot| (key.0, &key.1) != (lane, name) || !matches!(slot.state, DialState::Up(_)));
    }

    fn stretch_of(&self, lane: Lane) -> u32 {
        if lane == Lane::Session {
            *self.0.stretch.borrow()
        } else {
            1
        }
    }

    /// Closes every connection; later requests dial anew.
    pub fn close(&self) {
        for (_, slot) in self.slots().drain() {
            if let DialState::Up(connection) = slot.state {
                quic::close(&connection, CloseCode::Stopping, "this node is stopping");
            }
        }
    }

    /// Takes a step under the lock, so that two callers never begin two dials.
    fn step(&self, lane: Lane, name: &NodeName, address: &str) -> DialStep {
        let mut slots = self.slots();
        let key = (lane, name.clone());
        let mut failures = 0;
        let mut refused = None;
        if let Some(slot) = slots.get_mut(&key).filter(|slot| slot.address == address) {
            slot.used = Instant::now();
            slot.back_off_if_refused(name);
            failures = slot.failures;
            refused = slot.refused.clone();
            match &slot.state {
                DialState::Up(connection) if connection.close_reason().is_none() => {
                    return DialStep::Take(connection.clone());
                }
                DialState::Dialling(dialled) => return DialStep::Wait(dialled.clone()),
                DialState::BackingOff { until, why } if Instant::now() < *until => {
                    return DialStep::BackOff {
                        until: *until,
                        why: why.clone(),
                    };
                }
                DialState::Up(_) | DialState::BackingOff { .. } => {}
            }
        }
        let (sender, receiver) = watch::channel(None);
        let state = DialState::Dialling(receiver.clone());
        slots.insert(
            key,
            Slot {
                address: address.to_owned(),
                failures,
                refused,
                used: Instant::now(),
                state,
                stretch: self.stretch_of(lane),
                id_updates: None,
                alive: Arc::default(),
            },
        );
        let runtime = if lane.purpose().is_urgent() {
            self.0.urgent.clone()
        } else {
            threads::Pool::Work.handle()
        };
        runtime.spawn(self.clone().dial(lane, name.clone(), address.to_owned(), sender));
        DialStep::Wait(receiver)
    }

    async fn dial(self, lane: Lane, name: NodeName, address: String, sender: watch::Sender<Option<Dialled>>) {
        let pool = &self.0;
        let mut contacts = self.contacts(&name);
        // QUIC repeats a first packet ever more rarely, so a second dial is quicker if the node has just started.
        let after_contact = async {
            contacts.next().await;
            Box::pin(self.reach(lane, &name, &address)).await
        };
        let reached = tokio::select! {
            biased;
            reached = self.reach(lane, &name, &address) => reached,
            Ok(reached) = after_contact => Ok(reached),
        };
        let (dialled, id_updates) = match reached {
            Ok((connection, id_updates)) => (Ok(connection), id_updates),
            Err(why) => (Err(why), None),
        };
        let mut alive = Weak::new();
        if let Some(slot) = self
            .slots()
            .get_mut(&(lane, name.clone()))
            .filter(|slot| slot.address == address)
        {
            slot.record_dial(&dialled);
            slot.id_updates = id_updates;
            alive = Arc::downgrade(&slot.alive);
        }
        if let Err(why) = &dialled {
            debug!(?lane, %name, address, why, "a peer was not reached");
        }
        let is_up = dialled.is_ok();
        sender.send_replace(Some(dialled));
        if is_up && !lane.is_kept_open() {
            tokio::spawn(forget_unused(
                Arc::downgrade(pool),
                (lane, name),
                alive,
                pool.tuning.idle * 2,
            ));
        }
    }

    /// Dials all addresses of a node side by side, and takes the first connection to a node of this cluster.
    async fn reach(&self, lane: Lane, name: &NodeName, stored: &str) -> Result<(Connection, Option<Updates>), String> {
        let pool = &self.0;
        let cluster_id_check = self.cluster_id_check();
        let identity = pool.credentials.now();
        let mut endpoint = pool.endpoint.clone();
        let [idle, keep_alive, dial] =
            [pool.tuning.idle, pool.tuning.keep_alive, pool.tuning.dial].map(|time| time * self.stretch_of(lane));
        quic::dial_for(
            lane.purpose(),
            &mut endpoint,
            &identity,
            &Tuning {
                idle,
                keep_alive,
                ..pool.tuning
            },
        );
        let identity = &identity;
        let endpoint = &endpoint;
        let attempt = |address: String| async move {
            if address != stored {
                tokio::time::sleep(pool.tuning.dial / HEAD_START).await;
            }
            let checked = async {
                let began = Instant::now();
                let found = host_names::resolve(&address, dial)
                    .await
                    .map_err(|error| error.to_string())?;
                let dialled = quic::dial_resolved(endpoint, found, &identity.server_name(name), began, dial).await;
                let connection = dialled.map_err(|error| error.to_string())?;
                pool.credentials
                    .revoked_nodes()
                    .check(name, || peer_made_at(&connection))?;
                let ends = ConnectionEnds {
                    own: identity.name().clone(),
                    peer: name.clone(),
                    has_dialled: true,
                };
                id_exchange::initiate(cluster_id_check, ends, &connection)
                    .await
                    .map(|updates| (connection, updates))
            };
            checked.await.map_err(|why| {
                if address == stored {
                    why
                } else {
                    format!("at {address}: {why}")
                }
            })
        };
        let addresses = if lane == Lane::ExactAddress {
            vec![stored.to_owned()]
        } else {
            self.addresses(name, stored)
        };
        let mut attempts = addresses.into_iter().map(attempt).collect::<FuturesUnordered<_>>();
        let mut failures = Vec::new();
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(reached) => return Ok(reached),
                Err(why) => failures.push(why),
            }
        }
        Err(failures.join("; "))
    }

    /// The addresses at which a node may answer, with `stored` first. This node also tries its own socket, so it reaches
    /// itself even if its machine has lost the advertised address or name.
    fn addresses(&self, name: &NodeName, stored: &str) -> Vec<String> {
        let mut addresses = self.cluster_id_check().addresses(name, stored);
        if self.identity().name() == name
            && let Ok(own) = self.0.endpoint.local_addr().map(local_address)
            && !addresses.contains(&own)
        {
            addresses.push(own);
        }
        addresses
    }

    // Poisoning can be ignored, because a panic under this lock leaves every slot consistent.
    fn slots(&self) -> MutexGuard<'_, HashMap<(Lane, NodeName), Slot>> {
        self.0.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slot {
    /// Delays the next dial if the peer has refused the connection, because this node belongs elsewhere or speaks
    /// another version.
    fn back_off_if_refused(&mut self, name: &NodeName) {
        let DialState::Up(connection) = &self.state else { return };
        let Some(lost) = connection.close_reason().filter(quic::is_refusal) else {
            return;
        };
        let why = quic::describe(&lost);
        if self.refused.as_ref() != Some(&why) {
            warn!(%name, address = self.address, why, "a peer refuses this node");
            self.refused = Some(why.clone());
        }
        self.state = DialState::BackingOff {
            until: Instant::now() + LONGEST_BACKOFF,
            why,
        };
    }

    fn record_dial(&mut self, dialled: &Dialled) {
        match dialled {
            Ok(connection) => {
                self.failures = 0;
                self.state = DialState::Up(connection.clone());
            }
            Err(why) => {
                let until = Instant::now() + backoff(self.failures);
                self.failures = self.failures.saturating_add(1);
                self.state = DialState::BackingOff {
                    until,
                    why: why.clone(),
                };
            }
        }
    }
}

/// Forgets a connection that nobody has asked for in this time, because keeping it alive wakes both nodes. It closes
/// when its last stream has ended.
async fn forget_unused(pool: Weak<ConnectionPool>, key: (Lane, NodeName), alive: Weak<()>, unused: Duration) {
    loop {
        tokio::time::sleep(unused).await;
        let Some(peers) = pool.upgrade().map(Peers) else { return };
        let mut slots = peers.slots();
        let is_ours = |slot: &&Slot| alive.strong_count() > 0 && matches!(slot.state, DialState::Up(_));
        let Some(slot) = slots.get(&key).filter(is_ours) else {
            return;
        };
        if slot.used.elapsed() >= unused {
            slots.remove(&key);
            return;
        }
    }
}

/// The pause after a failed dial. `failures` is the number of failures before it.
fn backoff(failures: u32) -> Duration {
    Pauses::doubling(SHORTEST_BACKOFF, LONGEST_BACKOFF).nth(failures)
}

fn refused(name: &NodeName, address: &str, why: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::ConnectionRefused,
        format!("node {name} at {address}: {why}"),
    )
}

fn late(name: &NodeName, address: &str, limit: Duration) -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("node {name} at {address}: no answer within {limit:?}"),
    )
}

/// The other addresses of a node wait for the dial timeout divided by this number, so the stored address wins if it
/// still works.
const HEAD_START: u32 = 6;
/// The first pause after a failed dial. It is short, because the peer may be just starting.
const SHORTEST_BACKOFF: Duration = Duration::from_millis(50);
/// The longest pause after a failed dial. A returning peer is found within this time plus a round trip, and a dead one
/// costs five dials a second.
const LONGEST_BACKOFF: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::fixture::{Cluster, LIMIT};

    fn named(name: &str) -> NodeName {
        name.parse().unwrap()
    }

    #[tokio::test]
    async fn a_request_is_answered_on_a_pooled_connection() {
        let cluster = Cluster::new("grove");
        let near = cluster.node("n1");
        let mut far = cluster.node("n2");
        let answering = tokio::spawn(async move {
            while let Some(mut stream) = far.streams.recv().await {
                let request: u32 = stream.reader.expect().await.unwrap();
                stream.writer.send(&(request + 1)).await.unwrap();
                stream.writer.finish();
            }
        });
        for request in 0..3u32 {
            let answer: u32 = near
                .peers
                .call(Lane::Call, Channel::Peer, &named("n2"), &far.address, &request, LIMIT)
                .await
                .unwrap();
            assert_eq!(answer, request + 1);
        }
        let kept = near
            .peers
            .connection(Lane::Call, &named("n2"), &far.address, LIMIT)
            .await
            .unwrap();
        let again = near
            .peers
            .connection(Lane::Call, &named("n2"), &far.address, LIMIT)
            .await
            .unwrap();
        assert_eq!(kept.stable_id(), again.stable_id());
        let other = near
            .peers
            .connection(Lane::Heartbeat, &named("n2"), &far.address, LIMIT)
            .await
            .unwrap();
        assert_ne!(kept.stable_id(), other.stable_id());
        answering.abort();
    }

    #[tokio::test]
    async fn a_node_that_answers_for_another_is_refused() {
        let cluster = Cluster::new("grove");
        let near = cluster.node("n1");
        let far = cluster.node("n2");
        let error = near
            .peers
            .connection(Lane::Raft, &named("n3"), &far.address, LIMIT)
            .await
            .unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        assert!(error.to_string().contains("not valid"), "{error}");
    }

    #[tokio::test]
    async fn a_dial_goes_on_after_its_caller_gave_up() {
        let cluster = Cluster::new("grove");
        let near = cluster.node("n1");
        let far = cluster.node("n2");
        let hasty = near
            .peers
            .connection(Lane::Heartbeat, &named("n2"), &far.address, Duration::ZERO)
            .await;
        assert_eq!(hasty.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(matches!(
            near.peers.step(Lane::Heartbeat, &named("n2"), &far.address),
            DialStep::Wait(_) | DialStep::Take(_)
        ));
        near.peers
            .connection(Lane::Heartbeat, &named("n2"), &far.address, LIMIT)
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn a_node_that_was_restarted_is_dialled_anew() {
        let cluster = Cluster::new("grove");
        let near = cluster.node("n1");
        let far = cluster.node("n2");
        let first = near
            .peers
            .connection(Lane::Raft, &named("n2"), &far.address, LIMIT)
            .await
            .unwrap();
        let address = far.address.clone();
        far.stop.cancel();
        far.serving.await.unwrap();
        tokio::time::timeout(LIMIT, first.closed()).await.unwrap();
        drop((far.peers, far.streams));
        free(&address).await;
        let _again = cluster.node_at("n2", &address);
        let second = near
            .peers
            .connection(Lane::Raft, &named("n2"), &address, LIMIT)
            .await
            .unwrap();
        assert_ne!(first.stable_id(), second.stable_id());
    }

    #[tokio::test]
    async fn a_node_that_was_killed_resets_its_connections_once_it_is_back() {
        let cluster = Arc::new(Cluster::new("grove"));
        let near = cluster.node("n1");
        let life = tokio::runtime::Runtime::new().unwrap();
        let far = life.spawn({
            let cluster = cluster.clone();
            async move { cluster.node("n2") }
        });
        let far = far.await.unwrap();
        let address = far.address.clone();
        let first = near
            .peers
            .connection(Lane::Heartbeat, &named("n2"), &address, LIMIT)
            .await
            .unwrap();
        life.shutdown_background(); // Like kill -9: nobody closes anything.
        drop(far);
        free(&address).await;
        let _again = cluster.node_at("n2", &address);
        let _ = frames::open(&first, Channel::Peer).await;
        let end = tokio::time::timeout(LIMIT, first.closed()).await.unwrap();
        assert_eq!(end, quinn::ConnectionError::Reset);
        near.peers
            .connection(Lane::Heartbeat, &named("n2"), &address, LIMIT)
            .await
            .unwrap();
    }

    /// Waits until the port is free. A task of quinn releases it after the last handle of the old endpoint is dropped.
    async fn free(address: &str) {
        let until = Instant::now() + LIMIT;
        while std::net::UdpSocket::bind(address).is_err() {
            assert!(Instant::now() < until, "the port of {address} is still taken");
            tokio::task::yield_now().await;
        }
    }

    #[test]
    fn the_backoff_of_dialling_grows_to_its_limit() {
        let pauses: Vec<u128> = [0, 1, 2, 3, u32::MAX]
            .map(backoff)
            .iter()
            .map(Duration::as_millis)
            .collect();
        assert_eq!(pauses, [50, 100, 200, 200, 200]);
    }
}
