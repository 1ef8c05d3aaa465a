//! Decides when the leader sends one node the routing table of the services.
//!
//! Every node gets the whole table, which names every node. With a thousand nodes, one change therefore causes tens of
//! megabytes of traffic. That must not delay lease renewals and Raft heartbeats, so each node's stream waits for a
//! random time and then sends the newest table.

use std::sync::Arc;
use std::time::Duration;

use pando_node_host::deadline::until;
use pando_protocol::service::RoutingTable;
use tokio::sync::watch;
use tokio::time::Instant;

/// The estimated time for sending one item of the routing table, such as a worker or a node, to one node. The leader
/// multiplies it by the numbers of items and nodes, and spreads an update over that time. That gives about 20 MB/s.
const PER_ITEM: Duration = Duration::from_micros(1);
/// If sending the routing table to all nodes takes less time than this, the updates are sent at once instead of being
/// spread out.
const AT_ONCE: Duration = Duration::from_millis(20);

/// Paces the updates of the routing table for one node, so that a large cluster does not get them all at the same
/// moment.
pub struct RouteFeed {
    routes: watch::Receiver<Arc<RoutingTable>>,
    /// The log index of the routing table that [`Self::take`] last returned.
    taken: u64,
    /// When the changed routing table may be sent to this node, or `None` if no change is waiting.
    due: Option<Instant>,
    /// The earliest time at which this node may get another routing table. It leaves enough time to send the previous
    /// table to all other nodes.
    next_send: Instant,
}

impl RouteFeed {
    pub fn new(routes: watch::Receiver<Arc<RoutingTable>>) -> Self {
        Self {
            routes,
            taken: 0,
            due: None,
            next_send: Instant::now(),
        }
    }

    /// Waits until [`Self::take`] should be called.
    pub async fn ready(&mut self) {
        tokio::select! {
            biased;
            () = until(self.due) => {}
            Ok(()) = self.routes.changed(), if self.due.is_none() => {}
        }
    }

    /// Returns the routing table if it has changed and this node's delay has passed. In a large cluster, each node gets
    /// a random delay, which spreads out the updates.
    pub fn take(&mut self) -> Option<Arc<RoutingTable>> {
        let routes = self.routes.borrow_and_update();
        if routes.index <= self.taken {
            return None;
        }
        let now = Instant::now();
        let round = time_for_all(&routes);
        let at_random = || {
            if round.is_zero() {
                now
            } else {
                now + round.mul_f64(rand::random())
            }
        };
        self.due.get_or_insert_with(|| {
            if self.next_send > now {
                self.next_send
            } else {
                at_random()
            }
        });
        self.due.take_if(|due| *due <= now)?;
        self.taken = routes.index;
        self.next_send = now + round;
        Some(routes.clone())
    }
}

fn time_for_all(routes: &RoutingTable) -> Duration {
    let items = routes.nodes.len()
        + routes
            .services
            .iter()
            .map(|service| 1 + service.workers.len())
            .sum::<usize>();
    let for_all = PER_ITEM * items as u32 * routes.nodes.len() as u32;
    if for_all < AT_ONCE { Duration::ZERO } else { for_all }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use pando_protocol::service::{RouteNode, ServiceRoutes};

    use super::*;
    use crate::sessions::fixture::{node, simulated};

    fn table(index: u64, nodes: usize) -> Arc<RoutingTable> {
        let nodes = vec![
            RouteNode {
                name: node(),
                address: "n1:1".into(),
                losses: 0
            };
            nodes
        ];
        RoutingTable::new(ServiceRoutes {
            index,
            services: Vec::new(),
            nodes,
        })
        .into()
    }

    #[test]
    fn a_small_cluster_gets_its_routes_at_once_and_only_once() {
        let mut feed = RouteFeed::new(watch::channel(table(1, 100)).1);
        assert_eq!([feed.take(), feed.take()], [Some(table(1, 100)), None]);
    }

    #[test]
    fn a_thousand_nodes_get_the_newest_routes_spread_over_a_second() {
        simulated(async {
            let routes = watch::Sender::new(table(1, 1_000));
            let began = Instant::now();
            let mut feeds: Vec<_> = (0..1_000).map(|_| RouteFeed::new(routes.subscribe())).collect();
            feeds.retain_mut(|feed| feed.take().is_none());
            routes.send_replace(table(2, 1_000));
            let wait = async |mut feed: RouteFeed| {
                feed.ready().await;
                assert_eq!(feed.take().map(|routes| routes.index), Some(2));
                began.elapsed().as_millis()
            };
            let waits = join_all(feeds.into_iter().map(wait)).await;
            assert!(waits.iter().all(|wait| *wait <= 1_001));
            assert!((350..650).contains(&waits.iter().filter(|wait| **wait < 500).count()));
        });
    }
}
