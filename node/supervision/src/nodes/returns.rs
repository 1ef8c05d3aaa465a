//! Finds the children that a returning node has lost. In a large cluster, the node also gets them back.
//!
//! A large cluster needs several seconds to admit its nodes after an outage. Ordinary placement would meanwhile give
//! all children to the first nodes, or to those whose old sessions have not ended yet.

use std::time::Duration;

use pando_protocol::ids::{NodeName, Path, SessionId};

use crate::placement::choice::can_return;
use crate::placement::start_rate_limit::is_limited_by_receiver;
use crate::state::agenda::FollowUp;
use crate::state::cluster::Cluster;
use crate::state::transition::Transition;
use crate::versions::{INDEX_LOST_CHILDREN, RETURN_LOST_CHILDREN};

/// A cluster with more nodes counts as large. The leader admits this many at once.
const LARGE_CLUSTER: usize = 100;
/// If the children of more nodes wait, one returning node suggests that the others follow.
const MANY_LOST: usize = 10;
/// After each such return, the waiting children wait this long for their own nodes.
const NEXT_RETURN: Duration = Duration::from_secs(2);
/// A node that was lost more often in a row gets nothing back, and cannot keep the other children waiting.
const MOST_LOSSES: u32 = 2;

impl Transition<'_> {
    /// In a large cluster, gives a returning node those of its children that still wait.
    pub(super) fn return_children(&mut self, name: &NodeName, id: SessionId) {
        if !self.cluster.follows(RETURN_LOST_CHILDREN) {
            return;
        }
        let Some(node) = self.cluster.nodes.get(name) else {
            return;
        };
        let keeps_failing = node
            .penalty_at(self.now())
            .is_some_and(|penalty| penalty.losses > MOST_LOSSES);
        if self.cluster.nodes.len() <= LARGE_CLUSTER || node.drained || keeps_failing {
            return;
        }
        let own = self.candidates_to_return(name);
        if !own.is_empty() && self.cluster.index.lost.nodes() > MANY_LOST {
            self.pause_queue(NEXT_RETURN);
        }
        for path in own {
            let is_free = is_limited_by_receiver(&self.cluster, &path) && self.cluster.suspicion(&path).is_none();
            if !is_free || !can_return(self.view(), &path, name, id) {
                continue;
            }
            self.reserve_and_book_start(&path, name, id);
            if let Some(pending) = self.cluster.pending_at(&path)
                && !is_delayed(&self.cluster, &path)
            {
                self.agenda.add(FollowUp::Place(pending.order, path));
            }
        }
    }

    /// The waiting children that this node may have lost, in the order of the queue.
    pub(super) fn candidates_to_return(&mut self, name: &NodeName) -> Vec<Path> {
        if !self.cluster.follows(INDEX_LOST_CHILDREN) {
            return self
                .cluster
                .placement
                .waiting()
                .iter()
                .map(|(_, path)| path.clone())
                .collect();
        }
        self.update_index();
        let mut own = Vec::from_iter(self.cluster.waiting_after_loss_of(name).cloned());
        own.sort_by_cached_key(|path| self.cluster.pending_at(path).map(|pending| pending.order));
        own
    }

    /// The same, but only the members that wait for a timer.
    pub(super) fn delayed_after_loss_of(&mut self, name: &NodeName) -> Vec<Path> {
        if !self.cluster.follows(INDEX_LOST_CHILDREN) {
            return self.cluster.timers.iter().map(|(_, path)| path.clone()).collect();
        }
        let mut own = self.candidates_to_return(name);
        own.retain(|path| is_delayed(&self.cluster, path));
        own
    }
}

fn is_delayed(cluster: &Cluster, path: &Path) -> bool {
    cluster
        .pending_at(path)
        .is_some_and(|pending| cluster.timers.contains(&(pending.not_before, path.clone())))
}
