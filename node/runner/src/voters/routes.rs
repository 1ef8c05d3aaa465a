//! Chooses the route to a voter: the direct link if it works, and otherwise a detour through another voter.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;

use futures_util::FutureExt;
use futures_util::future::select_ok;
use pando_client::quic::acknowledged_packets;
use pando_node_host::transport::{Lane, detour};
use pando_protocol::ids::NodeName;
use pando_protocol::message::Channel;
use pando_protocol::session::RunnerMessage;
use quinn::Connection;
use tokio::time::{Instant, sleep};

use super::{REDIAL, Stream, VoterLink};

/// If a voter cannot be reached directly, the node looks for a route through another voter after one in this many
/// failed attempts. It does not look every time, because an unreachable voter is usually dead.
const DETOUR_EVERY: u32 = 4;

/// How the streams of a session reach a voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Route {
    Direct,
    /// A detour through the voter with this name and address.
    Via(NodeName, String),
}

/// What the attempts to reach a voter have shown since its streams have ended.
#[derive(Default)]
pub(super) struct RouteSearch {
    /// Whether those streams had used the direct link.
    was_direct: bool,
    /// The dials in a row that have failed and point to a broken link.
    failures: u32,
}

impl RouteSearch {
    /// Begins the search that follows the end of the streams on `route`.
    pub(super) fn after(route: &Route) -> Self {
        Self {
            was_direct: *route == Route::Direct,
            failures: 0,
        }
    }
}

impl VoterLink {
    /// Opens the stream for lease renewals on the direct link, or else on a detour.
    ///
    /// If the link has worked so far, it counts as broken only if another voter is connected before and after the failed
    /// dial. At the end of an outage, every node would otherwise take a detour through the first voter that it reaches,
    /// and that load would delay the new sessions.
    pub(super) async fn first_route(&self, search: &mut RouteSearch) -> io::Result<(Route, Stream)> {
        let had_other_voter = self.has_other_voter();
        let error = match self.open(&Route::Direct, Channel::Lease).await {
            Ok(lease) => return Ok((Route::Direct, lease)),
            Err(error) => error,
        };
        if search.was_direct && !(had_other_voter && self.has_other_voter()) {
            search.failures = 0;
            return Err(error);
        }
        let is_due = search.failures.is_multiple_of(DETOUR_EVERY);
        search.failures = search.failures.wrapping_add(1);
        if !is_due {
            return Err(error);
        }
        self.find_detour().await.ok_or(error)
    }

    /// The voters that could carry a detour, with their addresses.
    fn other_voters(&self) -> BTreeMap<NodeName, String> {
        let identity = self.peers.identity();
        let mut others = self.directory.voters();
        others.retain(|name, _| *name != self.name && name != identity.name());
        others
    }

    /// Whether this node is connected to a voter that could carry a detour.
    fn has_other_voter(&self) -> bool {
        self.other_voters()
            .keys()
            .any(|name| self.peers.is_connected(Lane::Session, name))
    }

    pub(super) async fn open(&self, route: &Route, channel: Channel) -> io::Result<Stream> {
        let (mut writer, reader) = match route {
            Route::Direct => {
                self.peers
                    .open(
                        Lane::Session,
                        channel,
                        &self.name,
                        &self.address,
                        self.stretched(self.dial),
                    )
                    .await?
            }
            Route::Via(via, address) => {
                detour::open(
                    &self.peers,
                    (via, address),
                    &self.name,
                    channel,
                    self.stretched(self.dial) * 2,
                )
                .await?
            }
        };
        if channel == Channel::Session {
            writer.send(&RunnerMessage::Build(self.build.clone())).await?;
        }
        Ok((writer, reader))
    }

    /// The connection on which a route begins.
    pub(super) async fn first_hop(&self, route: &Route) -> io::Result<Connection> {
        let (name, address) = match route {
            Route::Direct => (&self.name, &self.address),
            Route::Via(via, address) => (via, address),
        };
        self.peers
            .connection(Lane::Session, name, address, self.stretched(self.dial))
            .await
    }

    /// Opens the stream for lease renewals to this voter by a detour, which means that another voter relays it. All
    /// other voters are tried at once, and the first that succeeds is used.
    async fn find_detour(&self) -> Option<(Route, Stream)> {
        let others = self.other_voters();
        if others.is_empty() || self.own.is_some() {
            return None;
        }
        let open = async |route: Route| self.open(&route, Channel::Lease).await.map(|lease| (route, lease));
        let tries = others
            .into_iter()
            .map(|(name, address)| Box::pin(open(Route::Via(name, address))));
        select_ok(tries).await.ok().map(|(found, _)| found)
    }

    /// Waits until another route to the voter is better than `route`. Returns that route, with a stream for lease
    /// renewals that is open on it.
    pub(super) async fn better_route(&self, route: &Route) -> (Route, Stream) {
        loop {
            let better = match route {
                Route::Direct => self.around_silence().await,
                Route::Via(..) => tokio::select! {
                    biased;
                    direct = self.direct_again() => Some(direct),
                    other = self.around_broken_detour(route) => Some(other),
                },
            };
            if let Some(better) = better {
                return better;
            }
        }
    }

    /// Waits until the direct link to the voter stops acknowledging lease renewals, and then opens a route through
    /// another voter. Returns `None` if that fails, or if the direct link has acknowledged a packet meanwhile and so is
    /// only slow.
    async fn around_silence(&self) -> Option<(Route, Stream)> {
        self.silence.notified().await;
        let Ok(connection) = self.first_hop(&Route::Direct).await else {
            return self.find_detour().await;
        };
        let before = acknowledged_packets(&connection);
        let detour = self.find_detour().await;
        if acknowledged_packets(&connection) == before {
            detour
        } else {
            None
        }
    }

    async fn direct_again(&self) -> (Route, Stream) {
        loop {
            sleep(self.stretched(REDIAL)).await;
            if self
                .peers
                .round_trip(Lane::Session, &self.name, &self.address, self.stretched(self.dial))
                .await
                && let Ok(lease) = self.open(&Route::Direct, Channel::Lease).await
            {
                return (Route::Direct, lease);
            }
        }
    }

    /// Waits until the current detour, a route through another voter, is broken, and returns a working one.
    ///
    /// QUIC cannot detect a broken detour, because its acknowledgements cover only the hop to the relaying voter. So
    /// this tests the whole route after a lease renewal, by opening a stream on it. If that is slow or fails, all
    /// detours are tried, and the first on which a stream opens is chosen.
    ///
    /// Few renewals go to a Raft follower, so the route to a follower is rarely tested.
    async fn around_broken_detour(&self, route: &Route) -> (Route, Stream) {
        loop {
            sleep(self.stretched(self.dial) / 4).await;
            self.beats.notified().await;
            let found = tokio::select! {
                biased;
                Ok(_) = self.open(route, Channel::Lease) => None,
                found = sleep(self.stretched(self.dial) / 4).then(|()| self.find_detour()) => found,
            };
            if let Some(other) = found.filter(|(other, _)| other != route) {
                return other;
            }
        }
    }

    /// Returns a function to call before each lease renewal. If `connection` has acknowledged no packet for half the
    /// dial timeout, the function starts the search for a route through another voter.
    pub(super) fn watch_beats(&self, connection: Connection) -> impl FnMut() {
        let mut seen = 0;
        let mut since = Instant::now();
        move || {
            self.beats.notify_one();
            let now = acknowledged_packets(&connection);
            if std::mem::replace(&mut seen, now) != now {
                self.unacknowledged.store(0, Ordering::Relaxed);
                since = Instant::now();
            } else if since.elapsed() >= self.stretched(self.dial) / 2 {
                // Start to search for a route through another voter now. QUIC would report the dead connection only
                // after the lease has run out.
                self.silence.notify_waiters();
            }
        }
    }
}
