//! What workers say of the messages that they hold.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::mail::{
    AttemptEnd, DeathKind, MAX_FAILURE, MAX_MAIL_BYTES, MAX_PAYLOAD, Payload, Readiness, Settlement, Word,
};

use super::blame::Verdict;
use super::context::Mail;
use super::{ATTEMPTS_KEPT, Attempt, FIRST_KEPT, Held, LIFE_KEPT, Pace, Payer, SHORT_WHY, Trouble, WorkerRun};
use crate::state::change::clipped;
use crate::state::cluster::Run;

/// What was given back waits so long at first.
const FIRST_REST: Duration = Duration::from_millis(10);
/// And no longer than this, however often it was: it costs one hand-out a second.
const LONGEST_REST: Duration = Duration::from_secs(1);

impl Mail<'_> {
    /// A worker is ready for messages.
    pub fn worker_ready(&mut self, worker: &Path, run: &Run, readiness: Readiness) {
        let (incarnation, node, session) = (run.incarnation, run.node.clone(), run.session);
        let leaving = self.cluster.session(&node, session).is_some_and(|session| session.leaving);
        let Some(at) = self.cluster.mailbox_of(worker).filter(|at| self.cluster.mail.contains_key(at)) else { return };
        let (stopping, pace) = (run.stopping.is_some() || leaving, Pace::new(self.now()));
        let (alone, succeeded, held) = Default::default();
        let new = WorkerRun { incarnation, node, session, readiness, stopping, alone, succeeded, pace, held };
        self.mailbox(&at).worker(worker, |worker| match &mut worker.run {
            Some(known) if known.incarnation == incarnation => {}
            run => *run = Some(new),
        });
        self.mail_changed(&at);
    }

    /// Whether this run of a worker has handled a message.
    pub fn has_succeeded(&self, worker: &Path, run: &Run) -> bool {
        let known = self.mailbox_with(worker).and_then(|at| self.cluster.mailbox(&at)?.workers[worker].run.as_ref());
        known.is_some_and(|known| known.incarnation == run.incarnation && known.succeeded)
    }

    /// A worker gets nothing more: it is being stopped, or its node goes.
    pub fn worker_stops(&mut self, worker: &Path) {
        let Some(at) = self.mailbox_with(worker) else { return };
        self.mailbox(&at).worker(worker, |worker| {
            if let Some(run) = &mut worker.run {
                run.stopping = true;
            }
        });
        self.mail_changed(&at);
    }

    /// Takes the delivery that a result is about. Returns `None` if the result is late.
    pub fn take_delivery(&mut self, node: &NodeName, session: SessionId, result: &Settlement) -> Option<Held> {
        let held = self.cluster.session_mut(node, session)?.hands.remove(&result.hand)?;
        if !matches!(result.word, Word::Returned | Word::Untouched) {
            self.absolve(&held.mailbox, held.message, Verdict::Innocent); // The worker survived it.
        }
        Some(held)
    }

    /// Applies the result of a delivery.
    pub fn settle(&mut self, node: &NodeName, held: &Held, result: Settlement) {
        let Settlement { hand, word } = result;
        let Held { mailbox: at, message: number, worker, .. } = held;
        let now = self.now();
        self.mail_changed(at);
        self.end_trial(at, *number);
        let is_stopping = self.mailbox(at).worker(worker, |worker| {
            if let Some(run) = &mut worker.run {
                run.held.remove(&hand);
                match word {
                    Word::Untouched => run.pace = Pace::slow(now),
                    _ => run.pace.settle(now),
                }
                run.alone &= !run.held.is_empty();
            }
            worker.run.as_ref().is_some_and(|run| run.stopping)
        });
        match word {
            Word::Done { reply } => self.done(held, reply),
            Word::Untouched => self.put_back(at, *number, false),
            Word::Failed { error } => {
                let attempt = self.attempt(held, node, AttemptEnd::Failed, &error, Payer::Message);
                self.note_attempt(at, *number, attempt);
                self.charge_message(at, *number);
                self.put_back(at, *number, true);
            }
            Word::Rejected { error } => {
                let attempt = self.attempt(held, node, AttemptEnd::Rejected, &error, Payer::Nobody);
                self.note_attempt(at, *number, attempt);
                let why = format!("{worker} said that it can never be handled: {}", clipped(&error, 200));
                self.die(at, *number, DeathKind::Rejected, why);
            }
            Word::Returned => {
                let attempt = self.attempt(held, node, AttemptEnd::Returned, "the worker gave it back", Payer::Nobody);
                self.note_attempt(at, *number, attempt);
                let rest = if is_stopping { Duration::ZERO } else { self.rest(at, *number) };
                let until = Some(now + rest).filter(|until| *until > now);
                self.put_back_until(at, *number, until);
            }
        }
    }

    /// How long a message waits that its worker gave back though nobody asked it to: longer each time, or it would go round for ever at
    /// the speed of the log.
    fn rest(&mut self, at: &Path, number: u64) -> Duration {
        let returns = self.mailbox(at).trouble(number, |trouble| {
            trouble.returns = trouble.returns.saturating_add(1);
            trouble.returns
        });
        let doublings = returns.unwrap_or_default().saturating_sub(1);
        FIRST_REST.saturating_mul(2u32.saturating_pow(doublings)).min(LONGEST_REST)
    }

    fn done(&mut self, held: &Held, reply: Option<Payload>) {
        let Held { mailbox: at, message: number, worker, at: handed, .. } = held;
        let (number, now) = (*number, self.now());
        let reply = reply.filter(|reply| reply.len() <= MAX_PAYLOAD);
        self.end_message(at, number, Ok(reply));
        let mailbox = self.mailbox(at);
        mailbox.ledger.done += 1;
        mailbox.ledger.worked += now.saturating_sub(*handed);
        mailbox.done_rate.count_many(now, 1);
        mailbox.worker(worker, |worker| {
            worker.done += 1;
            if let Some(run) = &mut worker.run {
                run.succeeded = true;
            }
        });
        self.worker_is_well(at, worker);
    }

    /// An attempt that ended now.
    pub(super) fn attempt(&self, held: &Held, node: &NodeName, how: AttemptEnd, why: &str, payer: Payer) -> Attempt {
        let Held { mailbox, message, worker, incarnation, began, at: _ } = held;
        let life = self.cluster.mailbox(mailbox).and_then(|mailbox| Some(mailbox.messages.get(*message)?.life()));
        Attempt {
            life: life.unwrap_or(1),
            worker: worker.clone(),
            node: node.clone(),
            incarnation: *incarnation,
            began: *began,
            ended: self.wall,
            how,
            class: None,
            why: clipped(why, MAX_FAILURE).to_owned(),
            stderr: String::new(),
            payer,
        }
    }

    /// Adds an attempt to the evidence of a message.
    pub(super) fn note_attempt(&mut self, at: &Path, number: u64, mut attempt: Attempt) {
        let ledger = &mut self.mailbox(at).ledger;
        match attempt.payer {
            Payer::Worker => ledger.worker_paid += 1,
            Payer::NodeLoss => ledger.node_losses += 1,
            Payer::Nobody => ledger.unpaid += 1,
            Payer::OneOfSeveral => ledger.several += 1,
            Payer::Message | Payer::Undecided | Payer::Replaced => {} // Counted once that is decided.
        }
        // What is kept of an attempt cannot be refused: where there is no room for it, it is short.
        let is_full = self.cluster.head.mail_bytes >= MAX_MAIL_BYTES;
        let mailbox = self.mailbox(at);
        if is_full || mailbox.bytes >= mailbox.spec.max_bytes {
            attempt.stderr.clear();
            attempt.why.truncate(attempt.why.floor_char_boundary(SHORT_WHY));
        }
        mailbox.trouble(number, |trouble| {
            trouble.last_worker = Some(attempt.worker.clone());
            trouble.returns = if attempt.how == AttemptEnd::Returned { trouble.returns } else { 0 };
            trouble.make_room();
            trouble.attempts.push(Arc::new(attempt));
        });
    }

    /// A message pays for its newest attempt.
    pub(super) fn charge_message(&mut self, at: &Path, number: u64) {
        let mailbox = self.mailbox(at);
        mailbox.ledger.charged += 1;
        mailbox.trouble(number, |trouble| trouble.charged += 1);
    }
}

impl Trouble {
    /// Makes room for one attempt more: of each life the first and the newest stay, and of all lives together, too.
    fn make_room(&mut self) {
        let begin = self.attempts.partition_point(|attempt| attempt.life < self.life);
        let dispensable = if self.attempts.len() - begin >= LIFE_KEPT {
            begin + FIRST_KEPT..self.attempts.len()
        } else if self.attempts.len() >= ATTEMPTS_KEPT {
            FIRST_KEPT..begin.max(FIRST_KEPT + 1)
        } else {
            return;
        };
        let first = dispensable.start;
        // What was given back says least.
        let least = self.attempts[dispensable].iter().position(|kept| kept.payer == Payer::Nobody);
        self.attempts.remove(first + least.unwrap_or(0));
        self.left_out += 1;
    }
}
