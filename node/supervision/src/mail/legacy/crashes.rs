//! Before version 7: decides whether a worker's crash is charged to a message or to the worker's restart budget.
//!
//! A *strike* records that a worker crashed on one message. The charge for it is decided later. A worker's strikes
//! since its last success are its *streak*.
//!
//! ```text
//!   The worker had started
//!     one message ──► a strike; nothing is charged yet
//!     several     ──► each is retried alone; if none crashes a worker, the budget is charged
//!     none        ──► the budget is charged
//!
//!   After a strike
//!     the worker succeeds                     ──► the message is charged, and at once for later crashes
//!     another worker handles the message      ──► the budget of the worker that crashed is charged
//!     the message has no attempt left, and    ──► the message is charged, and becomes a dead letter
//!     no untried message waits
//!     strikes on `suspect_after` messages     ──► the worker is sick; its budget is charged for further
//!                                                 crashes, and the dead letters from its strikes return
//!     the worker is replaced, or succeeds     ──► nothing is charged
//!     after it was sick
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use pando_protocol::cause::CauseChain;
use pando_protocol::ids::Path;
use pando_protocol::mail::{AttemptEnd, DeathKind};

use crate::command::EventKind;
use crate::mail::context::Mail;
use crate::mail::{
    Accusation, Attempt, DeadLetter, Delivery, FailureRecord, Mailbox, Message, Payer, State, Strike, Worker,
};
use crate::state::agenda::{DeferredCharge, FollowUp};
use crate::state::cluster::{Run, StopReason};
use crate::versions::HISTORY_NAMES_PAYER;

/// The result of retrying a message alone, after a worker crashed on it and others at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    /// The worker survived the message.
    Innocent,
    /// The message crashed the worker.
    Guilty,
    /// The message can no longer be tested, for example because it was purged.
    Unknown,
}

impl Mail<'_> {
    /// Returns the messages of a worker's ended run to the mailbox. The started ones are suspected of the crash, unless
    /// the run was being stopped or an `on_exit` rule matches (`is_ruled`).
    ///
    /// Returns the text for the worker's history if messages are blamed, and `None` if they are not.
    pub(in crate::mail) fn legacy_worker_over(
        &mut self,
        worker: &Path,
        run: &Run,
        started: &[u64],
        cause: &Arc<CauseChain>,
        is_ruled: bool,
    ) -> Option<String> {
        let at = self.mailbox_with(worker)?;
        let why_free = run
            .stopping
            .map(StopReason::as_str)
            .or(is_ruled.then_some("a rule of on_exit is for its exit"));
        self.mail_changed(&at);
        let ended = self.mailbox(&at).worker(worker, |worker| {
            let is_it = worker
                .run
                .as_ref()
                .is_some_and(|known| known.incarnation == run.incarnation);
            if is_it { worker.run.take() } else { None }
        })?;
        let started: BTreeSet<&u64> = started.iter().collect();
        let mut accused = Vec::new();
        for (delivery, number) in &ended.held {
            let Some(held) = self
                .cluster
                .session_mut(&run.node, run.session)
                .and_then(|session| session.deliveries.remove(delivery))
            else {
                continue;
            };
            self.end_trial(&at, *number);
            match (started.contains(delivery), why_free) {
                (true, None) => accused.push((*number, held)),
                (true, Some(why)) => {
                    let attempt = self.attempt(&held, &run.node, AttemptEnd::Returned, why, Payer::Nobody);
                    self.note_attempt(&at, *number, attempt);
                    self.put_back(&at, *number, false);
                }
                (false, _) => self.put_back(&at, *number, false),
            }
        }
        match accused.as_slice() {
            [] => None,
            [(number, held)] => self.blame(&at, *number, held, run, cause),
            several => Some(self.accuse_several(&at, worker, several, run, cause)),
        }
    }

    /// Handles a worker that ended while it worked on one message, and requeues the message. Returns the text for the
    /// worker's history that says what is charged, or `None` if the worker itself is blamed.
    fn blame(&mut self, at: &Path, number: u64, held: &Delivery, run: &Run, cause: &Arc<CauseChain>) -> Option<String> {
        let worker = &held.worker;
        self.absolve(at, number, Finding::Guilty);
        let mailbox = self.cluster.mailbox(at)?;
        let message = mailbox.messages.get(number)?;
        let id = message.content.shown_id(number);
        let life = message.life();
        let payer = if mailbox.workers.get(worker)?.sick {
            Payer::Worker
        } else if message
            .failure_record
            .as_ref()
            .is_some_and(|failure_record| failure_record.guilty)
        {
            Payer::Message
        } else {
            Payer::Undecided
        };
        let attempt = self.crash_attempt(held, run, cause, payer);
        self.note_attempt(at, number, attempt);
        let mailbox = self.mailbox(at);
        mailbox.failure_record(number, |failure_record| {
            failure_record.accused = true;
            failure_record.undecided += u32::from(payer == Payer::Undecided);
        });
        match payer {
            Payer::Message => self.charge_message(at, number),
            Payer::Undecided => mailbox.worker(worker, |worker| worker.strike(number, life)),
            _ => {}
        }
        self.put_back(at, number, true);
        if payer == Payer::Worker {
            return None;
        }
        self.suspect(at, worker);
        Some(payer_text(
            at,
            &id,
            if self.cluster.follows(HISTORY_NAMES_PAYER) {
                payer
            } else {
                Payer::Message
            },
        ))
    }

    /// Marks a worker as sick if it has crashed on `suspect_after` different messages in a row. Those messages are then
    /// retried.
    fn suspect(&mut self, at: &Path, worker: &Path) {
        let Some(mailbox) = self.cluster.mailbox(at) else {
            return;
        };
        let Some(known) = mailbox.workers.get(worker) else {
            return;
        };
        let different = known.different();
        let enough = u32::try_from(different).unwrap_or(u32::MAX) >= mailbox.spec.suspect_after;
        if !enough || known.sick {
            return;
        }
        let streak = known.streak.clone();
        self.mailbox(at).worker(worker, |worker| worker.sick = true);
        let back = streak.into_iter().filter(|strike| self.goes_free(at, *strike)).count();
        let back = if back == 0 {
            String::new()
        } else {
            format!("; {back} that were dead letters for it are back")
        };
        let text = format!(
            "{worker} crashed on {different} different messages of {at} with no success between: it is taken for sick, gets one message \
             at a time, and pays for its crashes itself until it succeeds or is replaced by another version{back}"
        );
        self.event(EventKind::WorkerSick, worker, text);
    }

    /// Lets a message be retried, because the worker that crashed on it has turned out to be sick. Returns whether the
    /// message was a dead letter and has been revived.
    fn goes_free(&mut self, at: &Path, strike: Strike) -> bool {
        let Strike {
            message: number,
            life,
            crashes: _,
        } = strike;
        let mailbox = self.mailbox(at);
        if mailbox.closed.is_some() {
            // Do not retry the message. Closing the mailbox already purges its messages or makes them dead letters.
            return false;
        }
        let waits = |message: &Message| message.life() == life && message.state == State::Undecided;
        if mailbox.messages.get(number).is_some_and(waits) {
            self.put_back(at, number, false);
            return false;
        }
        mailbox
            .dead
            .get(&number)
            .is_some_and(|letter| letter.failure_record.life == life)
            && mailbox.revive_innocent(number)
    }

    /// Handles a worker that ended while it worked on several messages. Each of them is retried alone, to find the one
    /// that caused the crash.
    fn accuse_several(
        &mut self,
        at: &Path,
        worker: &Path,
        several: &[(u64, Delivery)],
        run: &Run,
        cause: &Arc<CauseChain>,
    ) -> String {
        let mailbox = self.mailbox(at);
        mailbox.accused += 1;
        let name = mailbox.accused;
        let open: BTreeSet<u64> = several.iter().map(|(number, _)| *number).collect();
        let accusation = Accusation {
            worker: worker.clone(),
            cause: cause.clone(),
            open,
            explained: false,
        };
        mailbox.accusations.insert(name, Arc::new(accusation));
        for (number, held) in several {
            let attempt = self.crash_attempt(held, run, cause, Payer::OneOfSeveral);
            self.note_attempt(at, *number, attempt);
            self.mailbox(at).failure_record(*number, |failure_record| {
                failure_record.accused = true;
                failure_record.accusation = Some(name);
            });
            self.put_back(at, *number, false);
        }
        if self.cluster.follows(HISTORY_NAMES_PAYER) {
            return several_text(at, name);
        }
        let count = several.len();
        format!("nobody yet: it worked on {count} messages of {at}, and each is handed out alone to see which did it")
    }

    /// Records whether a message crashed a worker when it was retried alone, after a crash on several messages. If it
    /// was the last of those and all were harmless, the worker's restart budget is charged for the original crash.
    pub(super) fn absolve(&mut self, at: &Path, number: u64, verdict: Finding) {
        let mailbox = self.mailbox(at);
        let name = mailbox
            .messages
            .get(number)
            .and_then(|message| message.failure_record.as_ref()?.accusation);
        let Some(name) = name else { return };
        mailbox.failure_record(number, |failure_record| failure_record.accusation = None);
        let Some(accusation) = mailbox.accusations.get_mut(&name) else {
            return;
        };
        let accusation = Arc::make_mut(accusation);
        accusation.open.remove(&number);
        accusation.explained |= verdict != Finding::Innocent;
        if !accusation.open.is_empty() {
            return;
        }
        let Accusation {
            worker,
            cause,
            explained,
            ..
        } = accusation.clone();
        mailbox.accusations.remove(&name);
        if self.cluster.follows(HISTORY_NAMES_PAYER) {
            let text = match explained {
                true => "nobody: it worked on several messages, and not all of them proved harmless",
                false => "none of the messages that it worked on crashed a worker alone",
            };
            let pending = several_text(at, name);
            self.agenda.add(FollowUp::NamePayer(DeferredCharge {
                worker,
                pending,
                is_for_budget: !explained,
                text: text.into(),
            }));
        } else if !explained {
            self.agenda.add(FollowUp::ChargeLate(worker, cause));
        }
    }

    /// Handles a worker's success after earlier crashes. The success shows that the worker is healthy, so those crashes
    /// are charged to their messages. If the worker was sick, the messages were probably not at fault and are not
    /// charged. In both cases, a further crash on one of these messages is charged to it at once.
    pub(super) fn worker_is_well(&mut self, at: &Path, worker: &Path) {
        let (streak, was_sick) = self.end_streak(at, worker);
        for strike in streak {
            let Strike {
                message: number,
                life,
                crashes,
            } = strike;
            let mailbox = self.mailbox(at);
            if mailbox
                .messages
                .get(number)
                .is_some_and(|message| message.life() == life)
            {
                mailbox.failure_record(number, |failure_record| failure_record.guilty = true);
            }
            let payer = if was_sick { Payer::Replaced } else { Payer::Message };
            let mut payers = vec![(worker.clone(), crashes, payer)];
            if !was_sick {
                payers.extend(self.take_strikes(at, number, life));
            }
            self.decide(at, strike, &payers);
        }
        if was_sick {
            let text = format!(
                "{worker} is well again: nobody pays for its crashes, and a message of {at} that does it again pays at once"
            );
            self.event(EventKind::WorkerWell, worker, text);
        }
    }

    /// Removes the undecided crashes on this message from all workers that are not sick, and returns them as charges to
    /// the message. The message is known to have crashed a healthy worker, so it is blamed for these crashes too.
    fn take_strikes(&mut self, at: &Path, number: u64, life: u32) -> Vec<(Path, u32, Payer)> {
        let mailbox = self.mailbox(at);
        let others = mailbox.crashes_on(number, life).filter(|(_, worker, _)| !worker.sick);
        let others: Vec<_> = others
            .map(|(path, _, crashes)| (path.clone(), crashes, Payer::Message))
            .collect();
        for (other, ..) in &others {
            mailbox.worker(other, |worker| {
                worker.streak.retain(|one| (one.message, one.life) != (number, life));
            });
        }
        others
    }

    /// Forgets the failures and undecided crashes of a worker that is replaced or removed. Their cause stays unknown,
    /// so nothing is charged.
    pub(in crate::mail) fn legacy_worker_replaced(&mut self, worker: &Path) {
        let Some(at) = self.mailbox_with(worker) else { return };
        self.mail_changed(&at);
        self.mailbox(&at).worker(worker, |worker| worker.failures = None);
        for strike in self.end_streak(&at, worker).0 {
            self.decide(&at, strike, &[(worker.clone(), strike.crashes, Payer::Replaced)]);
        }
    }

    fn end_streak(&mut self, at: &Path, worker: &Path) -> (Vec<Strike>, bool) {
        self.mailbox(at).worker(worker, |worker| {
            (std::mem::take(&mut worker.streak), std::mem::take(&mut worker.sick))
        })
    }

    /// Applies the decided charges for the crashes on one message, and requeues the message if it waits.
    fn decide(&mut self, at: &Path, strike: Strike, crashes: &[(Path, u32, Payer)]) {
        let Strike {
            message: number,
            life,
            crashes: _,
        } = strike;
        let mailbox = self.mailbox(at);
        if mailbox
            .messages
            .get(number)
            .is_none_or(|message| message.life() != life)
        {
            mailbox.counters.unpaid += crashes.iter().map(|(_, crashes, _)| u64::from(*crashes)).sum::<u64>();
            // The message has since been handled, redriven, purged or made a dead letter.
            return;
        }
        for (worker, crashes, payer) in crashes {
            self.assign_crashes(at, number, worker, *crashes, *payer);
        }
        let mailbox = self.mailbox(at);
        match mailbox.messages.get(number).map(|message| message.state) {
            // A worker holds the message. Its attempts are checked against `max_attempts` if it comes back to the
            // queue.
            None | Some(State::Held(_)) => {}
            // Do not requeue the message. Closing the mailbox already purges its messages or makes them dead letters.
            Some(_) if mailbox.closed.is_some() => {}
            Some(State::Delayed(until)) => self.put_back_until(at, number, Some(until)),
            Some(_) => self.put_back(at, number, false),
        }
    }

    /// Records who is charged for a worker's crashes on a message. This updates the message's attempts, the mailbox's
    /// counters and the worker's history.
    fn assign_crashes(&mut self, at: &Path, number: u64, worker: &Path, crashes: u32, payer: Payer) {
        let mailbox = self.mailbox(at);
        mailbox.failure_record(number, |failure_record| failure_record.decide(worker, crashes, payer));
        match payer {
            Payer::Message => mailbox.counters.charged += u64::from(crashes),
            Payer::Worker => mailbox.counters.worker_paid += u64::from(crashes),
            _ => mailbox.counters.unpaid += u64::from(crashes),
        }
        let id = mailbox.messages[number].content.shown_id(number);
        let pending = payer_text(at, &id, Payer::Undecided);
        let text = payer_text(at, &id, payer);
        self.agenda.add(FollowUp::NamePayer(DeferredCharge {
            worker: worker.clone(),
            pending,
            is_for_budget: payer == Payer::Worker,
            text,
        }));
    }

    /// Decides who is charged for the earlier crashes on a message that is about to leave the mailbox's queue.
    /// `handled_by` is the worker that has handled the message, if any.
    pub(super) fn close_strikes(&mut self, at: &Path, number: u64, handled_by: Option<&Path>) {
        let Some(mailbox) = self.cluster.mailbox(at).filter(|mailbox| !mailbox.streaks.is_empty()) else {
            return;
        };
        if !self.cluster.follows(HISTORY_NAMES_PAYER) {
            return;
        }
        let Some(message) = mailbox.messages.get(number) else {
            return;
        };
        let life = message.life();
        let is_open = message.counted() > message.charged();
        let payer = |path: &Path, worker: &Worker| match handled_by {
            _ if worker.sick => Payer::Replaced,
            Some(handler) if handler == path => Payer::Message,
            Some(_) => Payer::Worker,
            None => Payer::Nobody,
        };
        if !is_open {
            return;
        }
        let open: Vec<_> = mailbox
            .crashes_on(number, life)
            .map(|(path, worker, crashes)| (path.clone(), crashes, payer(path, worker)))
            .collect();
        for (worker, crashes, payer) in open {
            self.assign_crashes(at, number, &worker, crashes, payer);
            self.mailbox(at)
                .worker(&worker, |worker| worker.is_decided(number, life));
        }
    }

    /// Decides the blame for crashes in which it is still open whether the message or the worker was at fault. It
    /// covers only messages that have no attempts left if those crashes are charged to them.
    ///
    /// The decision waits as long as another message could show that the worker is at fault. So it is made once no
    /// untried message waits, and each worker that crashed is idle or sick. The message is then charged for the crashes
    /// of the workers that are not sick. Those crashes still count towards making a worker sick.
    pub(in crate::mail) fn judge(&mut self, at: &Path) {
        let is_due = |mailbox: &&Mailbox| !mailbox.queues.undecided.is_empty() && mailbox.queues.fresh.is_empty();
        let Some(mailbox) = self.cluster.mailbox(at).filter(is_due) else {
            return;
        };
        let mut due = Vec::new();
        for number in mailbox.queues.undecided.iter() {
            let Some(life) = mailbox.messages.get(number).map(Message::life) else {
                continue;
            };
            let crashes: Vec<_> = mailbox.crashes_on(number, life).collect();
            if crashes.iter().all(|(_, worker, _)| worker.sick || worker.held() == 0) {
                let payer = |worker: &Worker| if worker.sick { Payer::Replaced } else { Payer::Message };
                let crashes = crashes
                    .into_iter()
                    .map(|(path, worker, crashes)| (path.clone(), crashes, payer(worker)));
                due.push((
                    Strike {
                        message: number,
                        life,
                        crashes: 0,
                    },
                    crashes.collect::<Vec<_>>(),
                ));
            }
        }
        for (strike, crashes) in due {
            self.decide(at, strike, &crashes);
            for (worker, ..) in &crashes {
                self.mailbox(at)
                    .worker(worker, |worker| worker.is_decided(strike.message, strike.life));
            }
        }
    }
}

impl Mailbox {
    /// Revives a dead letter whose attempts a sick worker has used up. Returns whether there was one.
    pub(super) fn revive_innocent(&mut self, number: u64) -> bool {
        let is_innocent =
            |letter: &Arc<DeadLetter>| letter.kind == DeathKind::Attempts && !letter.failure_record.guilty;
        let is_back =
            self.closed.is_none() && self.chores.is_empty() && self.dead.get(&number).is_some_and(is_innocent);
        if is_back {
            self.revive(number, State::Again);
        }
        is_back
    }

    /// Rebuilds the list of workers that can take a message, if the number that each may hold has changed.
    ///
    /// Workers may hold more than their prefetch only while none of them has crashed since its last success.
    /// `was_trusting` says whether that was so before a worker was modified, and is compared with the present state.
    pub(in crate::mail) fn recount_if_changed(&mut self, was_trusting: bool) {
        if self.streaks.is_empty() != was_trusting {
            self.recount_free();
        }
    }
}

impl FailureRecord {
    /// Records that `payer` is charged for this many `crashes` of `worker` on this message, whose blame was undecided.
    /// The message's counts of undecided and charged attempts are adjusted by all of them, even if its limited list of
    /// attempts no longer holds a record for each.
    fn decide(&mut self, worker: &Path, crashes: u32, payer: Payer) {
        self.undecided -= crashes;
        self.charged += if payer == Payer::Message { crashes } else { 0 };
        let life = self.life;
        let is_its = |attempt: &&mut Arc<Attempt>| {
            attempt.payer == Payer::Undecided && attempt.life == life && attempt.worker == *worker
        };
        self.attempts
            .iter_mut()
            .filter(is_its)
            .for_each(|attempt| Arc::make_mut(attempt).payer = payer);
    }
}

impl Worker {
    fn strike(&mut self, message: u64, life: u32) {
        match self
            .streak
            .iter_mut()
            .find(|strike| (strike.message, strike.life) == (message, life))
        {
            Some(strike) => strike.crashes += 1,
            None => self.streak.push(Strike {
                message,
                life,
                crashes: 1,
            }),
        }
    }

    /// Notes that the blame for this worker's crashes on a message is decided. The message stays in the worker's list,
    /// so it still counts towards making the worker sick (`suspect_after`).
    fn is_decided(&mut self, message: u64, life: u32) {
        let of_it = |strike: &&mut Strike| (strike.message, strike.life) == (message, life);
        self.streak
            .iter_mut()
            .filter(of_it)
            .for_each(|strike| strike.crashes = 0);
    }
}

/// The text for the worker's history that says what is charged for a crash on one message.
fn payer_text(at: &Path, id: &str, payer: Payer) -> String {
    match payer {
        Payer::Message => format!("nobody: message {id} of {at}, which it worked on, pays"),
        Payer::Undecided => format!("nobody yet: the fault lies with message {id} of {at} or with the worker"),
        Payer::Worker => format!("another worker handled {id} of {at}"),
        Payer::Replaced => format!("nobody: it crashed on {id} of {at}, and then turned out sick or was replaced"),
        _ => format!("nobody: {id} of {at} left the queue before the fault was found"),
    }
}

fn several_text(at: &Path, accusation: u64) -> String {
    format!("nobody yet: it worked on several messages of {at}, and each is retried alone (case {accusation})")
}
