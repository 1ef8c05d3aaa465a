//! Who pays for what a worker held when it ended, and when that is known.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::mail::{DeathKind, Leftover, Word};
use pando_supervision::cluster::Run;
use pando_supervision::mail::Mailbox;

use super::{Books, Entry, Group, Place, Standing};
use crate::rules::payers::Step;

/// The growth of retry delays ends at this many times the first.
const GROWTH: u32 = 64;

impl Books {
    pub(super) fn settle(&mut self, node: &NodeName, session: SessionId, hand: u64, word: &Word, step: Step<'_>) {
        let now = step.now();
        let is_it = |entry: &Entry| matches!(&entry.place, Place::Held(held) if (&held.node, held.session, held.number) == (node, session, hand));
        let Some(number) = self.all(is_it).first().copied() else { return };
        let Some(Place::Held(held)) = self.entries.get(&number).map(|entry| entry.place.clone()) else { return };
        if *word != Word::Untouched {
            let settled = self.settled.entry(held.incarnation).or_default();
            *settled = (settled.0 + 1, now);
        }
        let leaves_evidence = !matches!(word, Word::Done { .. } | Word::Untouched);
        if let Some(entry) = self.entries.get_mut(&number).filter(|_| leaves_evidence) {
            entry.last = Some(held.worker.clone());
        }
        match word {
            Word::Done { .. } => {
                self.absolve(number, false);
                let strike = (number, self.entries[&number].life);
                for (path, other) in self.workers.iter().filter(|(path, other)| **path != held.worker && !other.sick) {
                    self.late.extend(other.streak.iter().filter(|one| **one == strike).map(|_| path.clone()));
                }
                for failed in self.failures.remove(&held.worker).unwrap_or_default().0 {
                    self.entries.entry(failed).and_modify(|entry| entry.guilty |= !super::is_dead(entry));
                }
                self.end(number, Place::Done, now);
                self.is_well(&held.worker, now);
            }
            Word::Failed { .. } => {
                self.absolve(number, false);
                self.fails(number, &held.worker, step);
                self.entries.entry(number).and_modify(|entry| entry.returns = 0);
                self.put_back(number, Some(self.attempts(number)), now);
                self.reach("failed");
            }
            Word::Rejected { .. } => {
                self.absolve(number, false);
                self.die(number, DeathKind::Rejected);
                self.reach("rejected");
            }
            Word::Untouched => {
                self.put_back(number, None, now);
                self.reach("untouched");
            }
            Word::Returned => {
                self.put_back(number, None, now);
                let is_asked = step.before.run(&held.worker).is_some_and(|run| run.stopping.is_some())
                    || step.before.session(node, session).is_some_and(|session| session.leaving);
                // One that waits for a verdict waits for nothing else afterwards.
                let is_undecided = self.spec.max_attempts.are_spent(self.counted(number));
                let entry = self.entries.get_mut(&number).filter(|entry| entry.place == Place::Waiting);
                if let Some(entry) = entry.filter(|_| !is_asked) {
                    entry.returns += 1;
                    let rest = Duration::from_millis(10 << (entry.returns - 1).min(7)).min(Duration::from_secs(1));
                    entry.delay = Some((now + rest, now + rest)).filter(|_| !is_undecided);
                }
                self.reach("returned");
            }
        }
    }

    /// A failure is charged, but a worker that fails on everything takes no message's last attempt.
    fn fails(&mut self, number: u64, worker: &Path, step: Step<'_>) {
        self.workers.entry(worker.clone()).or_default();
        let (failed, is_sick) = self.failures.entry(worker.clone()).or_default();
        failed.extend((!self.entries[&number].guilty).then_some(number));
        if !*is_sick && failed.len() >= self.spec.suspect_after as usize {
            *is_sick = true;
            let mailbox = self.at.as_ref().and_then(|at| step.before.mailbox(at));
            let is_open = self.closed.is_none() && mailbox.is_some_and(|mailbox| mailbox.sweeps.is_empty());
            for (_, entry) in self.entries.iter_mut().filter(|(number, _)| is_open && failed.contains(number)) {
                if entry.place == Place::Dead(DeathKind::Attempts) && !entry.guilty {
                    entry.begin_life();
                }
            }
            self.reach("sick of failures");
        }
        if self.is_failing(worker) {
            self.entries.entry(number).and_modify(|entry| entry.losses = 0);
        }
        if self.is_failing(worker) && self.spec.max_attempts.are_spent(self.attempts(number) + 1) {
            self.entries.entry(number).and_modify(|entry| entry.accused = true);
        } else {
            self.charge(number);
        }
    }

    /// A run is over. Whether the budget goes free.
    pub(super) fn over(&mut self, path: &Path, run: &Run, started: &[u64], asked: bool, step: Step<'_>) -> bool {
        let now = step.now();
        let (mut accused, mut neighbours) = (Vec::new(), Vec::new());
        for (number, entry) in &self.entries {
            let Place::Held(held) = &entry.place else { continue };
            if held.worker != *path || held.incarnation != run.incarnation {
                continue;
            }
            let has_started = started.contains(&held.number);
            if has_started && !asked { accused.push(*number) } else { neighbours.push((*number, has_started)) }
        }
        for (number, has_started) in neighbours {
            if has_started {
                self.entries.entry(number).and_modify(|entry| entry.last = Some(path.clone()));
                self.reach("returned by a stop");
            }
            self.put_back(number, None, now);
        }
        for number in &accused {
            self.entries.entry(*number).and_modify(|entry| {
                entry.last = Some(path.clone());
                (entry.accused, entry.returns) = (true, 0);
            });
        }
        match accused.as_slice() {
            [] => false,
            [number] => self.dies_alone(*number, path, step),
            several => {
                self.last_group += 1;
                let name = self.last_group;
                let open = several.iter().copied().collect();
                self.groups.insert(name, Group { worker: path.clone(), open, explained: false });
                for number in several {
                    self.entries.entry(*number).and_modify(|entry| entry.group = Some(name));
                    self.put_back(*number, None, now);
                }
                self.reach("several accused");
                true
            }
        }
    }

    /// A worker died with one started message. Whether its budget goes free.
    pub(super) fn dies_alone(&mut self, number: u64, path: &Path, step: Step<'_>) -> bool {
        let now = step.now();
        self.absolve(number, true);
        let life = self.entries[&number].life;
        let standing = self.workers.entry(path.clone()).or_default();
        if standing.sick {
            self.put_back(number, Some(self.attempts(number).max(1)), now);
            self.reach("a probe crashed");
            return false;
        }
        if self.entries[&number].guilty {
            self.charge(number);
            self.put_back(number, Some(self.attempts(number)), now);
            self.reach("did it again");
        } else {
            standing.streak.push((number, life));
            self.put_back(number, Some(self.attempts(number)), now);
            self.reach("crashed alone");
        }
        let standing = &self.workers[path];
        let streak: BTreeSet<(u64, u32)> = standing.streak.iter().copied().collect();
        let different: BTreeSet<u64> = streak.iter().map(|(number, _)| *number).collect();
        if different.len() >= self.spec.suspect_after as usize {
            self.workers.entry(path.clone()).or_default().sick = true;
            self.reach("taken for sick");
            let mailbox = self.at.as_ref().and_then(|at| step.after.mailbox(at));
            let is_open = self.closed.is_none() && mailbox.is_some_and(|mailbox| mailbox.sweeps.is_empty());
            for (number, life) in streak.into_iter().filter(|_| is_open) {
                let Some(entry) = self.entries.get_mut(&number) else { continue };
                if entry.place == Place::Dead(DeathKind::Attempts) && entry.life == life && !entry.guilty {
                    entry.begin_life();
                    self.reach("back from the dead");
                }
            }
        }
        true
    }

    pub(super) fn lost(&mut self, node: &NodeName, session: SessionId, now: Duration) {
        let is_it =
            |entry: &Entry| matches!(&entry.place, Place::Held(held) if held.node == *node && held.session == session);
        let lost = self.all(is_it);
        let holders: Vec<Place> = lost.iter().map(|number| self.entries[number].place.clone()).collect();
        for number in &lost {
            let Some(entry) = self.entries.get_mut(number) else { continue };
            let Place::Held(hand) = &entry.place else { continue };
            entry.last = Some(hand.worker.clone());
            (entry.accused, entry.returns) = (true, 0);
            let is_earlier = |other: &&Place| matches!(other, Place::Held(other) if other.worker == hand.worker && other.number < hand.number);
            entry.losses += u32::from(holders.iter().filter(is_earlier).count() < self.spec.prefetch as usize + 64);
            if (entry.tried || lost.len() == 1) && entry.losses >= self.spec.max_node_losses {
                self.absolve(*number, true);
                self.die(*number, DeathKind::NodeLosses);
                self.reach("died of losses");
            } else {
                self.put_back(*number, None, now);
                self.reach("lost with its node");
            }
        }
    }

    /// `explains`: it did it, or cannot be tried any more.
    pub(super) fn absolve(&mut self, number: u64, explains: bool) {
        let Some(name) = self.entries.get_mut(&number).and_then(|entry| entry.group.take()) else { return };
        let Some(group) = self.groups.get_mut(&name) else { return };
        group.open.remove(&number);
        group.explained |= explains;
        if group.open.is_empty() {
            let Group { worker, explained, .. } = group.clone();
            self.groups.remove(&name);
            if !explained {
                self.late.push(worker);
                self.reach("the budget pays late");
            }
        }
    }

    /// Attempts that count toward its limit: not those that workers crashed which are taken for sick.
    pub(super) fn counted(&self, number: u64) -> u32 {
        self.entries[&number].charged + self.crashes(number, |standing| !standing.sick)
    }

    /// Attempts that it is or may be charged with.
    pub(super) fn attempts(&self, number: u64) -> u32 {
        self.entries[&number].charged + self.undecided(number)
    }

    pub(super) fn undecided(&self, number: u64) -> u32 {
        self.crashes(number, |_| true)
    }

    /// How often such workers crashed on it since they last succeeded.
    pub(super) fn crashes(&self, number: u64, which: impl Fn(&Standing) -> bool) -> u32 {
        let life = self.entries[&number].life;
        let strikes = self.workers.values().filter(|standing| which(standing)).flat_map(|standing| &standing.streak);
        u32::try_from(strikes.filter(|strike| **strike == (number, life)).count()).unwrap_or(u32::MAX)
    }

    pub(super) fn is_spent(&self, number: u64) -> bool {
        self.spec.max_attempts.are_spent(self.entries[&number].charged)
    }

    pub(super) fn charge(&mut self, number: u64) {
        self.entries.entry(number).and_modify(|entry| entry.charged += 1);
    }

    /// A message that was held waits again, or is dead. `after`: the retry delay after so many attempts begins.
    pub(super) fn put_back(&mut self, number: u64, after: Option<u32>, now: Duration) {
        let delay = after.map(|attempts| {
            let growth = 2u32.saturating_pow(attempts.saturating_sub(1)).min(GROWTH);
            let least = self.spec.retry_delay * growth;
            (now + least, now + least + least / 4)
        });
        let is_spent = self.is_spent(number);
        let closed = self.closed;
        // One that waits for a verdict waits for nothing else afterwards.
        let is_undecided = self.spec.max_attempts.are_spent(self.counted(number));
        if let Some(entry) = self.entries.get_mut(&number) {
            (entry.place, entry.delay) = (Place::Waiting, delay.filter(|(least, _)| *least > now && !is_undecided));
        }
        match closed {
            _ if is_spent => {
                self.die(number, DeathKind::Attempts);
                self.reach("died of attempts");
            }
            Some(Leftover::Purge) => {
                self.absolve(number, true);
                self.end(number, Place::Purged, now);
                self.reach("purged with its mailbox");
            }
            Some(_) => {
                self.die(number, DeathKind::Closed);
                self.reach("died with its mailbox");
            }
            None => {}
        }
    }

    pub(super) fn die(&mut self, number: u64, kind: DeathKind) {
        self.absolve(number, true);
        self.ended.insert(number);
        self.entries.entry(number).and_modify(|entry| entry.place = Place::Dead(kind));
    }

    pub(super) fn end(&mut self, number: u64, place: Place, now: Duration) {
        let Some(entry) = self.entries.get_mut(&number) else { return };
        entry.place = place;
        self.ended.insert(number);
        if entry.place == Place::Purged {
            self.ids.retain(|_, (of, _)| *of != number);
        }
        if let Some(known) = entry.id.as_ref().and_then(|id| self.ids.get_mut(id)) {
            known.1 = Some(now);
        }
    }

    pub(super) fn is_well(&mut self, worker: &Path, now: Duration) {
        let standing = std::mem::take(self.workers.entry(worker.clone()).or_default());
        if standing.sick {
            self.reach("well again");
        }
        // Each that it crashed on is guilty, and pays for what it did to others, but for those that are taken for sick. What it did to one
        // that was taken for sick itself is free.
        let guilty: BTreeSet<(u64, u32)> = standing.streak.iter().copied().collect();
        for strike in guilty {
            if standing.sick {
                self.pays(strike, 0, true, now);
                continue;
            }
            let mut crashes = standing.streak.iter().filter(|one| **one == strike).count();
            for other in self.workers.values_mut().filter(|other| !other.sick) {
                let before = other.streak.len();
                other.streak.retain(|one| *one != strike);
                crashes += before - other.streak.len();
            }
            self.pays(strike, crashes, true, now);
        }
    }

    pub(super) fn replaced(&mut self, worker: &Path, _now: Duration) {
        self.failures.remove(worker);
        let Some(standing) = self.workers.get_mut(worker).map(std::mem::take) else { return };
        if standing.sick {
            self.reach("replaced while sick");
        } else if !standing.streak.is_empty() {
            self.reach("replaced in doubt");
        }
    }

    /// A message pays for crashes, where it is there.
    pub(super) fn pays(&mut self, (number, life): (u64, u32), crashes: usize, guilty: bool, now: Duration) {
        let Some(entry) = self.entries.get_mut(&number).filter(|entry| entry.life == life) else { return };
        let is_waiting = entry.place == Place::Waiting;
        if !is_waiting && !matches!(entry.place, Place::Held(_)) {
            return;
        }
        entry.guilty |= guilty;
        entry.charged += u32::try_from(crashes).unwrap_or(u32::MAX);
        if is_waiting && self.is_spent(number) && self.closed.is_none() {
            let delay = self.entries[&number].delay;
            self.put_back(number, None, now);
            self.entries.entry(number).and_modify(|entry| entry.delay = delay);
        }
    }

    /// Takes over which messages paid because nothing is left that tells who did it, where that was so.
    pub(super) fn judge(
        &mut self,
        mailbox: &Mailbox,
        held_nothing: &BTreeSet<Path>,
        untried: bool,
        now: Duration,
    ) -> Result<(), String> {
        let is_waiting = |entry: &Entry| entry.place == Place::Waiting;
        for number in self.all(is_waiting) {
            let life = self.entries[&number].life;
            let crashes = self.crashes(number, |standing| !standing.sick);
            if crashes == 0 || !self.spec.max_attempts.are_spent(self.counted(number)) {
                continue;
            }
            let struck = |standing: &Standing| !standing.sick && standing.streak.contains(&(number, life));
            let mut strikers = self.workers.iter().filter(|(_, standing)| struck(standing));
            let nobody_tells = strikers.all(|(path, _)| held_nothing.contains(path));
            let has_paid = !mailbox.messages.contains_key(number);
            if has_paid && !(nobody_tells && mailbox.queues.fresh.is_empty()) {
                return Err(format!("{number} pays while there is something that may tell who did it"));
            }
            // While another limit reaches one message after the other, it may not have reached this one.
            let must = nobody_tells && !untried && self.closed.is_none() && mailbox.sweeps.is_empty();
            if !has_paid && must {
                return Err(format!("nothing is left that tells who did it, and {number} does not pay"));
            }
            if has_paid {
                self.pays((number, life), crashes as usize, false, now);
                self.reach("nothing left to try");
            }
        }
        Ok(())
    }
}
