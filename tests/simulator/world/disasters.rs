//! Simulates the disasters, such as a restore, with which a run may end.
//! They lose or repeat history, so most checks end before them.

use std::collections::BTreeSet;

use pando_protocol::ids::Incarnation;
use pando_supervision::{Cluster, backup};

use super::World;
use super::recovery::Phase;
use crate::chances;
use crate::durable::Image;
use crate::machine::{FIRST_WALL_MS, Machine};
use crate::parts::Part;
use crate::surroundings::{now, shared, trace, violate, with_lease};

/// One of two voters with the same name must stop within this time.
const TWIN_MS: u64 = 10_000;

impl World {
    /// Plays the disaster of this run, if it has one. `copies` has the data folders from before the first fault.
    pub(super) fn play_disaster(&mut self, copies: &[Image]) {
        let Some(before) = self.safety.newest().map(|(_, cluster)| cluster.clone()) else {
            return;
        };
        if self.setup.has(Part::Restore) {
            self.restore_backup(&before);
        } else if self.setup.has(Part::Rollback) {
            self.roll_back(&before, copies);
        } else if self.setup.has(Part::Twin) {
            self.start_twin();
        }
    }

    fn restore_backup(&mut self, before: &Cluster) {
        trace("DISASTER: all data is lost, and a backup is restored");
        let saved = backup::portable(before.clone(), FIRST_WALL_MS + now());
        self.machines.iter_mut().for_each(Machine::wipe);
        self.forget_history();
        self.run_until_well(Phase::Joining);
        self.clients.restore(&saved);
        self.run_until_well(Phase::Starting);
        self.check_incarnations(before);
        chances::note("a backup holds the whole state");
        let turns = |cluster: &Cluster| Vec::from_iter(cluster.mail.values().map(|one| one.next_turn()));
        if let Some((_, restored)) = self.safety.newest()
            && turns(restored).iter().zip(turns(before)).any(|(new, old)| *new < old)
        {
            violate("a rate holds", "the restore has forgotten the last delivery".into());
        }
        let letters =
            |cluster: &Cluster| BTreeSet::from_iter(cluster.mail.values().flat_map(|one| one.dead.keys().copied()));
        if self
            .safety
            .newest()
            .is_some_and(|(_, restored)| letters(restored) != letters(before))
        {
            violate(
                "a backup holds the whole state",
                "the dead letters differ after the restore".into(),
            );
        }
    }

    fn roll_back(&mut self, before: &Cluster, copies: &[Image]) {
        trace("DISASTER: all data folders are restored from an old copy");
        self.truth.stored.roll_back();
        self.machines.iter_mut().for_each(Machine::lose_power);
        self.machines
            .iter_mut()
            .zip(copies)
            .for_each(|(machine, copy)| machine.restore_folder(copy));
        self.forget_history();
        self.without_proof.extend(0..self.machines.len());
        self.run_until_well(Phase::Starting);
        self.check_incarnations(before);
    }

    fn forget_history(&mut self) {
        self.safety.forget_history();
        self.has_disaster = true;
    }

    fn check_incarnations(&self, before: &Cluster) {
        chances::note("incarnations only grow");
        let children = self.machines.iter().flat_map(Machine::children);
        for child in children.filter(|child| child.incarnation < Incarnation(before.head.next_incarnation)) {
            violate(
                "incarnations only grow",
                format!("{} runs as incarnation {}", child.path, child.incarnation),
            );
        }
    }

    /// Starts a copy of a follower on the machine of the last agent.
    fn start_twin(&mut self) {
        let original = (self.availability.leader + 1) % self.setup.voters;
        let (twin, others) = self.machines.split_last_mut().expect("a machine");
        trace(format!(
            "DISASTER: a copy of n{} starts on n{}",
            original + 1,
            others.len() + 1
        ));
        twin.become_twin_of(&others[original]);
        self.forget_history();
        chances::note("a twin stops voting");
        let deadline = now() + with_lease(TWIN_MS);
        while shared().violation.is_none() && self.machines.last().is_some_and(|twin| !twin.has_given_up) {
            if now() >= deadline {
                violate(
                    "a twin stops voting",
                    format!("the copy of n{} still runs", original + 1),
                );
            }
            self.step(false);
        }
        if !self.machines.iter().any(Machine::reports_twin) {
            violate("a twin stops voting", "no voter reports the twin".into());
        }
    }
}
