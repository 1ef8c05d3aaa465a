//! Reserves slots for the members of a group that start in order, and for children that move.
//!
//! A group reserves slots for all its members or for none, so that two groups never block each other.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use pando_protocol::ids::{NodeName, Path, SessionId};

use crate::placement::choice::{
    can_return, can_return_alone, choose, choose_for_move, finds_its_port_elsewhere, fitting, fitting_all,
    has_reservation,
};
use crate::placement::drained::{
    beside_its_group, beside_those_it_stays_with, going_back, has_drained_reservation, waiting_for,
};
use crate::state::agenda::FollowUp;
use crate::state::cluster::{Cluster, Reservation, Run};
use crate::state::colocated::CachedView;
use crate::state::groups::{colocated_by, processes_to_start};
use crate::state::queries::is_drained;
use crate::state::steps::CHILD;
use crate::state::subtree::within;
use crate::state::transition::Transition;

impl Transition<'_> {
    /// Reserves slots on a node for the next run of a child, in place of any earlier reservation.
    pub fn reserve(&mut self, path: &Path, node: NodeName, session: SessionId) {
        self.take_reservation(path);
        let process = self.process(path);
        let slots = process.spec.slots;
        process.reservation = Some(Reservation {
            node: node.clone(),
            session,
            slots,
        });
        self.cluster.update_spread(path);
        if let Some(session) = self.session(&node, session) {
            session.reserved.insert(path.clone());
            session.used = session.used.saturating_add(slots);
        }
    }

    /// Reserves the slots of a run that has just ended for the child's next run, if the node can still take the child.
    /// The node may be drained. A child with a usable reservation keeps that one.
    pub fn reserve_same_node(&mut self, path: &Path, run: &Run) {
        if !has_reservation(self.view(), path)
            && can_return(self.view(), path, &run.node, run.session)
            && !finds_its_port_elsewhere(self.view(), path, &run.node)
        {
            self.reserve(path, run.node.clone(), run.session);
        }
    }

    /// If the node of an ended run is drained, this reserves slots there, so that the child can restart there if no
    /// other node fits. It does not check where colocated siblings are, because they may return to that node too.
    pub fn reserve_on_drained_node(&mut self, path: &Path, run: &Run) {
        let is_needed = is_drained(&self.cluster, &run.node) && !has_reservation(self.view(), path);
        if is_needed && can_return_alone(self.view(), path, &run.node, run.session) {
            self.reserve(path, run.node.clone(), run.session);
        }
    }

    /// Removes the reservation of a child, and returns its node and session. The slots are not offered to other
    /// children.
    pub fn take_reservation(&mut self, path: &Path) -> Option<(NodeName, SessionId)> {
        self.cluster.process(path)?.reservation.as_ref()?;
        let Reservation { node, session, slots } = self.process(path).reservation.take()?;
        self.cluster.update_spread(path);
        if let Some(session) = self.session(&node, session) {
            session.reserved.remove(path);
            session.used -= slots;
        }
        Some((node, session))
    }

    /// Removes the reservation of a child, and offers the slots to waiting children.
    pub fn release_reservation(&mut self, path: &Path) {
        if self.take_reservation(path).is_some() {
            self.agenda.add(FollowUp::OfferFreeSlots);
        }
    }

    /// Releases the reservations of a member and of all members below it.
    pub fn release_reservations_below(&mut self, path: &Path) {
        for below in reserved_below(&self.cluster, path) {
            self.release_reservation(&below);
        }
    }

    /// Releases the reservations of a member and of all members below it, except those on drained nodes. If the member
    /// starts again and no other node fits, its processes need those to return to their drained nodes.
    pub fn release_new_reservations_below(&mut self, path: &Path) {
        for below in reserved_below(&self.cluster, path) {
            if !has_drained_reservation(&self.cluster, &below) {
                self.release_reservation(&below);
            }
        }
    }

    /// Releases the reservations under all sessions of a node.
    pub fn release_reservations_on(&mut self, node: &NodeName) {
        let Some(known) = self.cluster.nodes.get(node) else {
            return;
        };
        let kept: Vec<Path> = known
            .sessions
            .values()
            .flat_map(|session| session.reserved.iter().cloned())
            .collect();
        kept.iter().for_each(|path| self.release_reservation(path));
    }

    /// Reserves slots for all processes that start with a group, and keeps their usable reservations. If the other
    /// nodes cannot take them all, the processes from drained nodes return there, so that a drain never keeps a group
    /// down.
    ///
    /// If the group does not fit, the error explains what is missing. Its processes then lose their reservations,
    /// except those on drained nodes, whose slots no other child could use anyway.
    pub fn reserve_for_group(&mut self, group: &Path) -> Result<(), String> {
        let starting = processes_to_start(&self.cluster, group);
        let waiting = waiting_for(&self.cluster, group);
        for path in &starting {
            if !has_reservation(self.view(), path) && !has_drained_reservation(&self.cluster, path) {
                self.release_reservation(path);
            }
        }
        let place = |path: &Path| Some((path.clone(), self.cluster.process(path)?.reservation.clone()?));
        let former: BTreeMap<Path, Reservation> = starting.iter().filter_map(place).collect();
        let without = starting
            .iter()
            .filter(|path| !has_reservation(self.view(), path))
            .cloned()
            .collect();
        let found = self.reserve_all(without).or_else(|reason| {
            let goes_back = waiting.iter().any(|path| has_drained_reservation(&self.cluster, path))
                || !going_back(self.view(), &starting).is_empty();
            if goes_back {
                self.go_back(&starting, &waiting)
            } else {
                Err(reason)
            }
        });
        if found.is_ok() {
            self.count_work(starting.len() * CHILD);
        } else {
            // The group does not fit, so give up the reservations of the starting processes, except earlier ones on
            // drained nodes. Other members of the group are left alone, because they may hold one for a move.
            for path in &starting {
                let place = self
                    .cluster
                    .process(path)
                    .and_then(|process| process.reservation.clone());
                match (place, former.get(path)) {
                    (Some(place), Some(was)) if place == *was && has_drained_reservation(&self.cluster, path) => {}
                    (Some(place), Some(was)) if place == *was => self.release_reservation(path),
                    (_, was) => self.restore_reservation(path, was),
                }
            }
        }
        found
    }

    /// Undoes a reservation that was just made, and restores the child's `former` one. The freed slots are not offered
    /// to waiting children. No waiting child was turned away during the short time in which they were taken.
    pub fn restore_reservation(&mut self, path: &Path, former: Option<&Reservation>) {
        self.take_reservation(path);
        if let Some(Reservation { node, session, .. }) = former {
            self.reserve(path, node.clone(), *session);
        }
    }

    /// Makes new reservations for all these children. Those that fit the fewest nodes choose first, and among equals
    /// those that need the most slots.
    ///
    /// If a child does not fit, the error explains what is missing, and all reservations are as before the call.
    pub fn reserve_all(&mut self, paths: Vec<Path>) -> Result<(), String> {
        self.reserve_all_by(paths, |change, path| choose(change.view(), path))
    }

    /// Like [`Self::reserve_all`], but only on nodes that have the fixed ports of these children free.
    pub fn reserve_all_for_move(&mut self, paths: Vec<Path>) -> Result<(), String> {
        self.reserve_all_by(paths, |change, path| choose_for_move(change.view(), path))
    }

    fn reserve_all_by(
        &mut self,
        paths: Vec<Path>,
        pick: impl Fn(&Self, &Path) -> Result<(NodeName, SessionId), String>,
    ) -> Result<(), String> {
        let mut former = Vec::new();
        for path in &paths {
            former.extend(
                self.take_reservation(path)
                    .map(|(node, session)| (path.clone(), node, session)),
            );
        }
        let mut kept = Vec::new();
        for path in in_order_of_choice(self.view(), paths) {
            match pick(self, &path) {
                Ok((node, session)) => {
                    self.reserve(&path, node, session);
                    kept.push(path);
                }
                Err(reason) => {
                    // One child does not fit, so restore all reservations as they were. The freed slots need not be
                    // offered to waiting children, because none was turned away during this call.
                    kept.iter().for_each(|path| drop(self.take_reservation(path)));
                    former
                        .into_iter()
                        .for_each(|(path, node, session)| self.reserve(&path, node, session));
                    return Err(no_place(&path, &reason));
                }
            }
        }
        Ok(())
    }

    /// Reserves slots for a group that does not fit entirely on undrained nodes. Members with a reservation on a
    /// drained node keep it. Each other member gets a reservation on an undrained node, or on a drained node where a
    /// process in `starting` or `waiting` has one.
    fn go_back(&mut self, starting: &[Path], waiting: &[Path]) -> Result<(), String> {
        let back: Vec<Path> = starting.iter().chain(waiting).cloned().collect();
        let without = |change: &Self| {
            let going_back = going_back(change.view(), starting);
            let without = starting
                .iter()
                .filter(|path| !going_back.contains(path) && !has_reservation(change.view(), path));
            without.cloned().collect::<Vec<_>>()
        };
        let pick = |change: &Self, path: &Path| {
            let stays_with_others = beside_those_it_stays_with(change.view(), path);
            stays_with_others
                .map_or_else(|| choose(change.view(), path), Ok)
                .or_else(|reason| beside_its_group(change.view(), path, &back).ok_or(reason))
        };
        self.reserve_all_by(without(self), pick)?;
        // Make a second round. If a child just got an undrained node, its colocated siblings can no longer use their
        // reservations on a drained node, and need new ones beside that child.
        self.reserve_all_by(without(self), pick)
    }
}

/// The reason why a group waits if no node can take one of its processes.
pub(crate) fn no_place(path: &Path, reason: &str) -> String {
    format!("{path} has no place: {reason}")
}

/// The children at and below `path` that have a reservation.
fn reserved_below(cluster: &Cluster, path: &Path) -> Vec<Path> {
    let sessions = cluster.nodes.values().flat_map(|node| node.sessions.values());
    sessions
        .flat_map(|session| within(&session.reserved, path))
        .cloned()
        .collect()
}

fn in_order_of_choice(view: CachedView<'_>, paths: Vec<Path>) -> Vec<Path> {
    if paths.len() < 2 {
        return paths;
    }
    let mut choosing: Vec<(usize, Path)> = paths
        .into_iter()
        .map(|path| (fitting(view.cluster, &path), path))
        .collect();
    // Sort colocated children next to each other. The first of them chooses a node with enough slots for them all, and
    // no other child may take those slots before the rest have reserved them.
    let together = |path: &Path| colocated_by(view.cluster, path).unwrap_or_else(|| path.clone());
    let mut wholes: BTreeMap<Path, (usize, Reverse<u64>)> = BTreeMap::new();
    for (nodes, path) in &choosing {
        let all = || (fitting_all(view, path).unwrap_or(*nodes), Reverse(0));
        let (fewest, Reverse(slots)) = wholes.entry(together(path)).or_insert_with(all);
        *fewest = (*fewest).min(*nodes);
        *slots += view
            .cluster
            .process(path)
            .map_or(0, |process| u64::from(process.spec.slots));
    }
    choosing.sort_by_cached_key(|(nodes, path)| {
        let with = together(path);
        (wholes.get(&with).copied(), with, *nodes)
    });
    choosing.into_iter().map(|(_, path)| path).collect()
}
