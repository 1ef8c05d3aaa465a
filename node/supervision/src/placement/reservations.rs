//! Reservations: slots for the members of a group that start in turn, and for a run that moves.
//!
//! A group that does not find places for all members reserves none, so that two groups never block each other.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use pando_protocol::ids::{NodeName, Path, SessionId};

use crate::placement::choice::{can_return, can_return_alone, choose, fitting, fitting_all, has_reservation};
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
    /// Keeps room on a node for the next run of a child.
    pub fn reserve(&mut self, path: &Path, node: NodeName, session: SessionId) {
        self.take_reservation(path);
        let process = self.process(path);
        let slots = process.spec.slots;
        process.reservation = Some(Reservation { node: node.clone(), session, slots });
        self.cluster.update_spread(path);
        if let Some(session) = self.session(&node, session) {
            session.reserved.insert(path.clone());
            session.used = session.used.saturating_add(slots);
        }
    }

    /// Keeps the room that a run took which has just ended, where its node can take the next one too; on a drained node as a
    /// way back. One that has a place already goes there.
    pub fn reserve_same_node(&mut self, path: &Path, run: &Run) {
        if !has_reservation(self.view(), path) && can_return(self.view(), path, &run.node, run.session) {
            self.reserve(path, run.node.clone(), run.session);
        }
    }

    /// The same for a child on its own, which needs it on a drained node only: elsewhere it was placed already. Wherever those are
    /// that it stays together with: they may come back, too.
    pub fn reserve_on_drained_node(&mut self, path: &Path, run: &Run) {
        let is_needed = is_drained(&self.cluster, &run.node) && !has_reservation(self.view(), path);
        if is_needed && can_return_alone(self.view(), path, &run.node, run.session) {
            self.reserve(path, run.node.clone(), run.session);
        }
    }

    /// The room that was kept for a child. From here on it is not kept any more.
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

    /// Gives up the room that is kept for a child.
    pub fn release_reservation(&mut self, path: &Path) {
        if self.take_reservation(path).is_some() {
            self.agenda.add(FollowUp::OfferFreeSlots);
        }
    }

    /// Gives up the room that is kept for a member and all below it.
    pub fn release_reservations_below(&mut self, path: &Path) {
        for below in reserved_below(&self.cluster, path) {
            self.release_reservation(&below);
        }
    }

    /// The same, but for ways back: who stops may start again.
    pub fn release_new_reservations_below(&mut self, path: &Path) {
        for below in reserved_below(&self.cluster, path) {
            if !has_drained_reservation(&self.cluster, &below) {
                self.release_reservation(&below);
            }
        }
    }

    /// Gives up the room that is kept under every session of a node.
    pub fn release_reservations_on(&mut self, node: &NodeName) {
        let Some(known) = self.cluster.nodes.get(node) else { return };
        let kept: Vec<Path> = known.sessions.values().flat_map(|session| session.reserved.iter().cloned()).collect();
        kept.iter().for_each(|path| self.release_reservation(path));
    }

    /// Keeps places for all processes that start with a group; those that have one keep it. All that comes from drained nodes
    /// leaves them, or goes back: a drain does not cost a group its life.
    ///
    /// # Errors
    /// What is missing. Then no room is kept for the group but ways back, which are of no use to others.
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
        let without = starting.iter().filter(|path| !has_reservation(self.view(), path)).cloned().collect();
        let found = self.reserve_all(without).or_else(|reason| {
            let goes_back = waiting.iter().any(|path| has_drained_reservation(&self.cluster, path))
                || !going_back(self.view(), &starting).is_empty();
            if goes_back { self.go_back(&starting, &waiting) } else { Err(reason) }
        });
        if found.is_ok() {
            self.count_work(starting.len() * CHILD);
        } else {
            // Not those of others of the group, which are on the move.
            for path in &starting {
                let place = self.cluster.process(path).and_then(|process| process.reservation.clone());
                match (place, former.get(path)) {
                    (Some(place), Some(was)) if place == *was && has_drained_reservation(&self.cluster, path) => {}
                    (Some(place), Some(was)) if place == *was => self.release_reservation(path),
                    (_, was) => self.restore_reservation(path, was),
                }
            }
        }
        found
    }

    /// Gives up what a child was found a moment ago, without a word: nobody was refused for its sake. What it had before it has again.
    pub fn restore_reservation(&mut self, path: &Path, former: Option<&Reservation>) {
        self.take_reservation(path);
        if let Some(Reservation { node, session, .. }) = former {
            self.reserve(path, node.clone(), *session);
        }
    }

    /// Finds new places for all of these and keeps them. Those with the fewest nodes to choose from choose first, of equals
    /// those that need the most.
    ///
    /// # Errors
    /// What is missing. Then all is kept as before.
    pub fn reserve_all(&mut self, paths: Vec<Path>) -> Result<(), String> {
        self.reserve_all_by(paths, |change, path| choose(change.view(), path))
    }

    fn reserve_all_by(
        &mut self,
        paths: Vec<Path>,
        pick: impl Fn(&Self, &Path) -> Result<(NodeName, SessionId), String>,
    ) -> Result<(), String> {
        let mut former = Vec::new();
        for path in &paths {
            former.extend(self.take_reservation(path).map(|(node, session)| (path.clone(), node, session)));
        }
        let mut kept = Vec::new();
        for path in in_order_of_choice(self.view(), paths) {
            match pick(self, &path) {
                Ok((node, session)) => {
                    self.reserve(&path, node, session);
                    kept.push(path);
                }
                Err(reason) => {
                    // Those of a moment ago are given up without a word: nobody was refused for their sake.
                    kept.iter().for_each(|path| drop(self.take_reservation(path)));
                    former.into_iter().for_each(|(path, node, session)| self.reserve(&path, node, session));
                    return Err(no_place(&path, &reason));
                }
            }
        }
        Ok(())
    }

    /// Lets those of a group that ran on drained nodes go back there, since there is no room elsewhere for all, and finds places
    /// for the rest: elsewhere, or beside those that go back, be it once this group is ready that they wait for.
    fn go_back(&mut self, starting: &[Path], waiting: &[Path]) -> Result<(), String> {
        let back: Vec<Path> = starting.iter().chain(waiting).cloned().collect();
        let without = |change: &Self| {
            let going_back = going_back(change.view(), starting);
            let without =
                starting.iter().filter(|path| !going_back.contains(path) && !has_reservation(change.view(), path));
            without.cloned().collect::<Vec<_>>()
        };
        let pick = |change: &Self, path: &Path| {
            let stays_with_others = beside_those_it_stays_with(change.view(), path);
            stays_with_others
                .map_or_else(|| choose(change.view(), path), Ok)
                .or_else(|reason| beside_its_group(change.view(), path, &back).ok_or(reason))
        };
        self.reserve_all_by(without(self), pick)?;
        // Where something had to go elsewhere, what stays together with it goes there too.
        self.reserve_all_by(without(self), pick)
    }
}

/// Why a group waits if one of its processes has no place.
pub(crate) fn no_place(path: &Path, reason: &str) -> String {
    format!("{path} has no place: {reason}")
}

/// Those at and below `path` for whom room is kept.
fn reserved_below(cluster: &Cluster, path: &Path) -> Vec<Path> {
    let sessions = cluster.nodes.values().flat_map(|node| node.sessions.values());
    sessions.flat_map(|session| within(&session.reserved, path)).cloned().collect()
}

fn in_order_of_choice(view: CachedView<'_>, paths: Vec<Path>) -> Vec<Path> {
    if paths.len() < 2 {
        return paths;
    }
    let mut choosing: Vec<(usize, Path)> = paths.into_iter().map(|path| (fitting(view.cluster, &path), path)).collect();
    // What stays together is placed in one go, so that nobody takes the room that its first member saw for all of it.
    let together = |path: &Path| colocated_by(view.cluster, path).unwrap_or_else(|| path.clone());
    let mut wholes: BTreeMap<Path, (usize, Reverse<u64>)> = BTreeMap::new();
    for (nodes, path) in &choosing {
        let all = || (fitting_all(view, path).unwrap_or(*nodes), Reverse(0));
        let (fewest, Reverse(slots)) = wholes.entry(together(path)).or_insert_with(all);
        *fewest = (*fewest).min(*nodes);
        *slots += view.cluster.process(path).map_or(0, |process| u64::from(process.spec.slots));
    }
    choosing.sort_by_cached_key(|(nodes, path)| {
        let with = together(path);
        (wholes.get(&with).copied(), with, *nodes)
    });
    choosing.into_iter().map(|(_, path)| path).collect()
}
