//! Indexes the children that wait for slots while their colocated siblings already run.
//! This happens, for example, if a colocated pool is scaled beyond the capacity of its node.
//!
//! The cluster-wide placement queue records how many slots such a supervisor needs, and computes that again after each
//! restart of a running sibling. Visiting every waiting child each time would be slow. So each colocated supervisor
//! keeps its waiting children grouped by what they need, and the computation visits each of these groups only once.

use imbl::OrdMap;
use pando_protocol::ids::{NodeName, Path};

use super::placement_request::PlacementRequest;
use super::queue::{Pass, RequestQueue, Ticket};
use crate::state::cluster::Cluster;
use crate::state::colocated::only_node;
use crate::state::groups::stays_with;
use crate::state::queries::{has_its_last_run, is_to_run};
use crate::state::subtree::{upwards, within};

/// The waiting children and groups of each colocated supervisor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Colocated(OrdMap<Path, RequestQueue>);

impl Colocated {
    /// Replaces a member's entry in the queue of its colocated supervisor. `ticket` is the member's position in the
    /// queue, or `None` if it does not wait.
    pub(super) fn set(&mut self, cluster: &Cluster, path: &Path, ticket: Option<&Ticket>) {
        let holds = |by: &Path| self.0.get(by).is_some_and(|queue| queue.contains(path));
        if !self.0.is_empty()
            && let Some(by) = upwards(path).find(holds)
        {
            let queue = self.0.entry(by.clone()).or_default();
            queue.set(path, None);
            if queue.lines().next().is_none() {
                self.0.remove(&by);
            }
        }
        if let Some(ticket) = ticket
            && let Some(by) = stays_with(cluster, path)
        {
            let is_plain = cluster.process(path).is_some() && is_to_run(cluster, path);
            let request = if is_plain {
                PlacementRequest::to_start(cluster, path)
            } else {
                PlacementRequest::default()
            };
            self.0
                .entry(by)
                .or_default()
                .set(path, Some((ticket.clone(), vec![request])));
        }
    }

    /// The waiting children of the colocated supervisor `by`. It is `None` unless all runs below `by` are on one node,
    /// nothing there has a reservation, and only single processes wait.
    pub fn overflow(&self, cluster: &Cluster, by: &Path) -> Option<Overflow> {
        let queue = self
            .0
            .get(by)
            .filter(|queue| queue.lines().all(|(request, _)| request.first().is_some()))?;
        let sessions = || cluster.nodes.values().flat_map(|node| node.sessions.values());
        if sessions().any(|session| within(&session.reserved, by).next().is_some()) {
            return None;
        }
        let node = only_node(cluster, by, by)?.clone();
        let running = sessions().flat_map(|session| within(&session.assigned, by));
        let lasting = running.filter(|path| is_to_run(cluster, path) && !has_its_last_run(cluster, path));
        let to_move = PlacementRequest::on_one_node(
            cluster,
            lasting,
            queue.lines().map(|(request, line)| (request, line.len())),
        );
        Some(Overflow {
            queue: queue.clone(),
            node,
            to_move,
        })
    }
}

/// The children that wait for free slots on the node of their running siblings.
pub(crate) struct Overflow {
    queue: RequestQueue,
    /// The node of the running children.
    node: NodeName,
    /// The slots, labels and abilities that one node needs at least, to take both the running and the waiting children.
    to_move: PlacementRequest,
}

impl Overflow {
    /// The supervisor's entry in the cluster-wide queue.
    pub(super) fn entry(self, by: &Path) -> Option<(Ticket, Vec<PlacementRequest>)> {
        let first = self.queue.lines().filter_map(|(_, line)| line.get_min()).min()?;
        let requests = self
            .queue
            .lines()
            .map(|(request, _)| request.only_on(&self.node))
            .chain([self.to_move]);
        Some((
            Ticket {
                path: by.clone(),
                ..*first
            },
            requests.collect(),
        ))
    }

    /// Iterates over the waiting children that fit into the free slots on the node of their running siblings. Returns
    /// `None` if some node may have enough free slots for the running and the waiting children together, because moving
    /// them all is then worth a try.
    pub fn pass(self, cluster: &Cluster) -> Option<Pass> {
        (!self.to_move.is_met(cluster)).then(|| self.queue.pass(cluster).only_on(self.node))
    }
}
