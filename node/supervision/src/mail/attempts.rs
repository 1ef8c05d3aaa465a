//! Failed attempts: their evidence, and the retry that follows.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::cause::CauseChain;
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::mail::{AttemptEnd, DeathKind, MAX_FAILURE, MAX_MAIL_BYTES};

use super::context::Mail;
use super::{ATTEMPT_STDERR, ATTEMPTS_KEPT, Attempt, Delivery, FIRST_KEPT, FailureRecord, LIFE_KEPT, Payer, SHORT_WHY};
use crate::state::cluster::Run;
use crate::state::intensity::pseudo_random;
use crate::state::text::clipped;

impl Mail<'_> {
    /// An attempt that ended now.
    pub(super) fn attempt(
        &self,
        held: &Delivery,
        node: &NodeName,
        how: AttemptEnd,
        why: &str,
        payer: Payer,
    ) -> Attempt {
        let Delivery { mailbox, message, worker, incarnation, began, .. } = held;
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

    /// An attempt that the end of a run has ended.
    pub(super) fn crash_attempt(&self, held: &Delivery, run: &Run, cause: &CauseChain, payer: Payer) -> Attempt {
        let mut attempt = self.attempt(held, &run.node, AttemptEnd::Crashed, "", payer);
        if let Some(cause) = cause.outermost() {
            attempt.class = Some(cause.class);
            attempt.why = cause.message[..cause.message.floor_char_boundary(MAX_FAILURE)].to_owned();
            attempt.stderr = clipped(&cause.stderr, ATTEMPT_STDERR).to_owned();
        }
        attempt
    }

    /// Adds an attempt to the evidence of a message.
    pub(super) fn note_attempt(&mut self, at: &Path, number: u64, mut attempt: Attempt) {
        let counters = &mut self.mailbox(at).counters;
        match attempt.payer {
            Payer::Worker => counters.worker_paid += 1,
            Payer::NodeLoss => counters.node_losses += 1,
            Payer::Nobody => counters.unpaid += 1,
            Payer::OneOfSeveral => counters.several += 1,
            Payer::Message | Payer::Undecided | Payer::Replaced => {} // Counted once that is decided.
        }
        // What is kept of an attempt cannot be refused: where there is no room for it, it is short.
        let is_full = self.cluster.head.mail_bytes >= MAX_MAIL_BYTES;
        let mailbox = self.mailbox(at);
        if is_full || mailbox.bytes >= mailbox.spec.max_bytes {
            attempt.stderr.clear();
            attempt.why.truncate(attempt.why.floor_char_boundary(SHORT_WHY));
        }
        mailbox.failure_record(number, |failure_record| {
            failure_record.last_worker = Some(attempt.worker.clone());
            failure_record.returns = if attempt.how == AttemptEnd::Returned { failure_record.returns } else { 0 };
            failure_record.make_room();
            failure_record.attempts.push(Arc::new(attempt));
        });
    }

    /// The reason for the death of a message that has had all its attempts.
    pub(super) fn attempts_spent(&self, charged: u32) -> String {
        let attempts = if charged == 1 && self.has_rules_4() { "attempt was" } else { "attempts were" };
        format!("{charged} {attempts} charged to it, and max_attempts allows no more")
    }

    /// A message pays for its newest attempt.
    pub(super) fn charge_message(&mut self, at: &Path, number: u64) {
        let mailbox = self.mailbox(at);
        mailbox.counters.charged += 1;
        mailbox.failure_record(number, |failure_record| failure_record.charged += 1);
    }

    /// Puts a message that nobody holds where it belongs: dead where it has had all its attempts. `delayed`: its retry delay begins.
    pub(super) fn put_back(&mut self, at: &Path, number: u64, delayed: bool) {
        let now = self.now();
        let mailbox = self.mailbox(at);
        let Some(message) = mailbox.messages.get(number) else { return };
        let wait = mailbox.spec.retry_after(message.counted().max(1));
        let salt = pseudo_random(at, number.rotate_left(8) ^ u64::from(message.counted()));
        // Up to a quarter longer, so that what failed together is not tried together.
        let wait = wait + wait / 4 / 1024 * u32::try_from(salt % 1025).unwrap_or_default();
        self.put_back_until(at, number, Some(now + wait).filter(|_| delayed && !wait.is_zero()));
    }

    pub(super) fn put_back_until(&mut self, at: &Path, number: u64, until: Option<Duration>) {
        let (has_rules_4, is_legacy, mailbox) = (self.has_rules_4(), self.is_legacy(), self.mailbox(at));
        mailbox.failure_record(number, |failure_record| failure_record.delivered = true);
        let Some(message) = mailbox.messages.get(number) else { return };
        let charged = message.charged();
        if mailbox.spec.max_attempts.are_spent(charged) {
            let why = self.attempts_spent(charged);
            return self.die(at, number, DeathKind::Attempts, why);
        }
        if mailbox.closed.is_some() {
            return self.leave_over(at, number);
        }
        let trial_at = mailbox.spec.max_node_losses.saturating_sub(has_rules_4.into()).max(1);
        let state = match is_legacy {
            true => mailbox.legacy_place_of(number, message, until, trial_at),
            false => message.place(until, trial_at),
        };
        mailbox.move_to(number, state);
    }

    /// Puts a message that waits to where it belongs now.
    pub(super) fn requeue(&mut self, path: &Path, number: u64, until: Option<Duration>) {
        let Some(message) = self.mailbox(path).messages.get(number) else { return };
        let was_delivered = message.failure_record.as_ref().is_some_and(|failure_record| failure_record.delivered);
        self.put_back_until(path, number, until);
        // Waiting is no delivery: one of a new life has had none yet.
        self.mailbox(path).failure_record(number, |failure_record| failure_record.delivered = was_delivered);
    }
}

impl FailureRecord {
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
