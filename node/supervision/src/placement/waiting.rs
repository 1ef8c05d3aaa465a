//! Offers free slots to the waiting children and groups, and stores why the others still wait.
//!
//! From rules version 3 on, a waiting child or group is tried only if an index shows that enough slots may be free (see
//! `state/index.rs`). The reason stored with a waiting child is updated only by a try, so it may be outdated. Reports
//! therefore compute the current reason.

use std::collections::BTreeSet;

use pando_protocol::ids::{NodeName, Path};

use crate::placement::choice::can_return;
use crate::placement::drained::drained_reservations;
use crate::placement::ports::needs_its_port_first;
use crate::state::cluster::{Cluster, Group, Supervisor};
use crate::state::groups::{colocated_by, stays_with};
use crate::state::index::{Ticket, lost_node, ticket};
use crate::state::queries::is_drained;
use crate::state::steps::{NEXT_STEP, is_large};
use crate::state::subtree::upwards;
use crate::state::transition::Transition;
use crate::versions::{
    AVOID_TAKEN_PORTS, INDEX_LOST_CHILDREN, INDEXED_PLACEMENT, LARGE_WORK_IN_STEPS, LOST_CHILDREN_FIRST,
};

/// The reason shown for a child that waits only because the placement queue is paused.
pub(crate) const WAITS_IN_QUEUE: &str = "its turn to be placed";

impl Transition<'_> {
    /// Places the children and groups that began to wait, or whose delay ended.
    pub fn place_newcomers(&mut self) {
        if self.cluster.follows(LOST_CHILDREN_FIRST) && self.agenda.placements().len() > 1 {
            let tickets = self
                .agenda
                .placements()
                .map(|(order, path)| ticket(&self.cluster, path, *order));
            for Ticket { order, path, .. } in tickets.filter(|ticket| !ticket.yields).collect::<Vec<_>>() {
                self.agenda.cancel_placement(order, &path);
                self.place_newcomer(&path);
            }
        }
        if self.cluster.follows(AVOID_TAKEN_PORTS)
            && self.agenda.placements().len() > 1
            && self.cluster.index.ports.with_fixed_ports().next().is_some()
        {
            let bound = self
                .agenda
                .placements()
                .filter(|(_, path)| needs_its_port_first(&self.cluster, path));
            for (order, path) in Vec::from_iter(bound.cloned()) {
                self.agenda.cancel_placement(order, &path);
                self.place_newcomer(&path);
            }
        }
        while let Some(path) = self.agenda.next_placement() {
            self.place_newcomer(&path);
        }
    }

    fn place_newcomer(&mut self, path: &Path) {
        if self.pause_if_step_is_over() {
            self.note_reason(path, WAITS_IN_QUEUE.into());
        } else {
            self.place(path);
        }
    }

    /// Pauses the placement queue briefly if this log entry has used up its allowance of work, so that other commands
    /// can run. Returns whether it paused the queue.
    fn pause_if_step_is_over(&mut self) -> bool {
        let is_over = self.is_step_over() && self.cluster.follows(LARGE_WORK_IN_STEPS);
        if is_over {
            self.pause_queue(NEXT_STEP);
        }
        is_over
    }

    /// Offers the free slots to all waiting children and groups. Returns whether running children may be moved into the
    /// remaining slots. That is false if the queue is paused, or if this log entry has used up its allowance of work.
    pub fn offer_free_slots(&mut self) -> bool {
        if !self.cluster.follows(INDEXED_PLACEMENT) {
            self.try_each();
            return true;
        }
        if self.cluster.placement.paused_until().is_some() {
            return false;
        }
        self.update_index();
        let mut pass = self.cluster.index.waiting.pass(&self.cluster);
        for group in starting_with_drained_reservations(&self.cluster) {
            self.cluster
                .index
                .waiting
                .within(&group)
                .for_each(|ticket| pass.include(ticket));
        }
        while let Some(entry) = pass.next(&self.cluster) {
            if self.is_step_over() {
                self.pause_queue(NEXT_STEP);
                return false;
            }
            self.offer_free_slots_to(&entry);
        }
        true
    }

    fn offer_free_slots_to(&mut self, entry: &Path) {
        if let Some(overflow) = self.cluster.index.colocated.overflow(&self.cluster, entry)
            && drained_reservations(&self.cluster).all(|path| path.tree() != entry.tree())
            && let Some(mut pass) = overflow.pass(&self.cluster)
        {
            while let Some(child) = pass.next(&self.cluster)
                && !self.pause_if_step_is_over()
            {
                self.place(&child);
            }
            return;
        }
        let now = self.now();
        if self
            .cluster
            .placement
            .retry()
            .is_some_and(|retry| retry.waiting.contains(entry))
        {
            self.cluster.records().placement.skip_try(now);
            return;
        }
        let before = self.work_done();
        for waiter in self.cluster.index.waiters(&self.cluster, entry) {
            if self.pause_if_step_is_over() {
                return;
            }
            self.place(&waiter.path);
        }
        if self.work_done() == before && is_large(&self.cluster, entry) {
            self.cluster.records().placement.delay_start(entry.clone(), now);
        }
    }

    /// If a lost node returns, this reserves slots on it for the children that it lost and that still wait for their
    /// rate-limited restart. Otherwise other waiting children would take all its slots first.
    pub fn reserve_for_delayed<'a>(&mut self, node: &NodeName, delayed: impl Iterator<Item = &'a Path>) {
        let Some(session) = self.cluster.nodes.get(node).and_then(|node| node.current) else {
            return;
        };
        if !self.cluster.follows(LOST_CHILDREN_FIRST)
            || self.cluster.head.rate_limited_until <= self.now()
            || is_drained(&self.cluster, node)
        {
            return;
        }
        if !self.has_waiters_without_loss() {
            return;
        }
        for path in delayed {
            let is_its_own =
                lost_node(&self.cluster, path) == Some(node) && colocated_by(&self.cluster, path).is_none();
            let waits = self.cluster.pending_at(path).is_some();
            let has_no_reservation = self
                .cluster
                .process(path)
                .is_some_and(|process| process.reservation.is_none());
            if is_its_own && waits && has_no_reservation && can_return(self.view(), path, node, session) {
                self.reserve(path, node.clone(), session);
            }
        }
    }

    fn has_waiters_without_loss(&mut self) -> bool {
        if !self.cluster.follows(INDEX_LOST_CHILDREN) {
            return self
                .cluster
                .placement
                .waiting()
                .iter()
                .any(|(order, path)| ticket(&self.cluster, path, *order).yields);
        }
        self.update_index();
        self.cluster.placement.waiting().len() > self.cluster.index.lost.children()
    }

    /// Tries to place every waiting child and group whose delay is over. Rules before version 3 do this, because each
    /// try also updates the stored reason why that child or group waits.
    fn try_each(&mut self) {
        for (_, path) in self.cluster.placement.waiting().clone() {
            if self
                .cluster
                .pending_at(&path)
                .is_some_and(|pending| pending.not_before <= self.now())
            {
                self.place(&path);
            }
        }
    }
}

/// The starting groups that have a member with a reservation on a drained node. Their other members may start on that
/// node too. Normally a group is tried only if undrained nodes have enough free slots for it, so these groups must be
/// tried in addition.
fn starting_with_drained_reservations(cluster: &Cluster) -> BTreeSet<Path> {
    let is_starting = |path: &Path| cluster.supervisor(path).and_then(Supervisor::group) == Some(&Group::Starting);
    let groups = drained_reservations(cluster).filter_map(|path| upwards(path).filter(is_starting).last());
    groups
        .map(|group| stays_with(cluster, &group).unwrap_or(group))
        .collect()
}
