//! Handles a worker's result `failed`, before version 7 of the state machine.
//! The message is charged an attempt, unless the worker is sick and it is the message's last attempt.
//!
//! After failures on `suspect_after` different messages the worker is sick. It then gets single messages with pauses
//! between them, until one succeeds.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::mail::AttemptEnd;

use crate::command::EventKind;
use crate::mail::context::Mail;
use crate::mail::results::{LONGEST_REST, rest_after};
use crate::mail::{Delivery, Mailbox, Payer, Worker};
use crate::state::mailbox::Failures;
use crate::state::text::clipped;
use crate::versions::FAILURES_MAKE_SICK;

/// A sick worker remembers at most this many messages on which it failed.
const MESSAGES_KEPT: usize = 1_000;

impl Mail<'_> {
    pub(in crate::mail) fn legacy_failed(&mut self, delivery: &Delivery, node: &NodeName, error: &str) {
        let at = &delivery.mailbox;
        let number = delivery.message;
        let is_sick = self.cluster.follows(FAILURES_MAKE_SICK) && self.count_failure(delivery, error);
        let mailbox = self.mailbox(at);
        if is_sick {
            // The node has survived the message, so reset its count of node losses. Otherwise it would again be run
            // alone on a node, ahead of all other messages, and would block them.
            mailbox.failure_record(number, |failure_record| failure_record.node_losses = 0);
        }
        let is_free = is_sick
            && mailbox
                .spec
                .max_attempts
                .are_spent(mailbox.messages[number].counted() + 1);
        let payer = if is_free { Payer::Nobody } else { Payer::Message };
        self.note_attempt(
            at,
            number,
            self.attempt(delivery, node, AttemptEnd::Failed, error, payer),
        );
        if is_free {
            // Mark the message as tried, so that it waits among the retries and does not block untried messages.
            self.mailbox(at)
                .failure_record(number, |failure_record| failure_record.accused = true);
        } else {
            self.charge_message(at, number);
        }
        self.put_back(at, number, true);
    }

    /// Records a failure of the worker, and pauses the worker if it is sick. Returns whether it is sick.
    fn count_failure(&mut self, delivery: &Delivery, error: &str) -> bool {
        let Delivery {
            mailbox: at,
            message: number,
            worker,
            ..
        } = delivery;
        let now = self.now();
        let mailbox = self.mailbox(at);
        let mut shared = mailbox
            .worker(worker, |worker| worker.failures.take())
            .unwrap_or_default();
        let failures = Arc::make_mut(&mut shared);
        let is_known_bad = mailbox.messages[*number]
            .failure_record
            .as_ref()
            .is_some_and(|failure_record| failure_record.guilty);
        if !is_known_bad && (!failures.sick || failures.messages.len() < MESSAGES_KEPT) {
            failures.messages.insert(*number);
        }
        failures.last = *number;
        if !failures.sick && failures.messages.len() >= mailbox.spec.suspect_after as usize {
            failures.sick = true;
            failures
                .messages
                .iter()
                .for_each(|number| _ = mailbox.revive_innocent(*number));
        }
        if failures.sick && mailbox.workers[worker].held() == 0 {
            failures.pauses = failures.pauses.saturating_add(1);
            failures.paused_until = Some(now + rest_after(failures.pauses));
        }
        let is_sick = failures.sick;
        let lasts = rest_after(failures.pauses) == LONGEST_REST;
        if is_sick && !failures.announced && (mailbox.throttle.allows_sick(now) || lasts) {
            failures.announced = true;
            let count = failures.messages.len();
            let error = clipped(error, 200);
            let text = format!(
                "{worker} is sick: it failed on {count} different messages of {at} in a row. These stay in the \
                 queue or return to it, and it gets one at a time until it succeeds. The last error: {error}"
            );
            self.event(EventKind::WorkerSick, worker, text);
        }
        self.mailbox(at).worker(worker, |worker| worker.failures = Some(shared));
        is_sick
    }

    /// Handles a worker's success after a series of failures. The success shows that the worker works, so the messages
    /// on which it failed are marked as bad. Further failures of these messages do not count towards making any worker
    /// sick.
    pub(super) fn end_failures(&mut self, at: &Path, worker: &Path, failures: &Failures) {
        for number in &failures.messages {
            self.mailbox(at)
                .failure_record(*number, |failure_record| failure_record.guilty = true);
        }
        if failures.announced {
            self.event(
                EventKind::WorkerWell,
                worker,
                format!("{worker} is well again: it handled a message of {at}"),
            );
        }
    }
}

impl Mailbox {
    /// The next message for a sick worker. It alternates between the oldest and the newest untried message, and
    /// otherwise cycles through the retries. So a few bad messages cannot make a recovered worker look sick.
    pub(super) fn next_to_try(&self, failures: &Failures) -> Option<u64> {
        let fresh = &self.queues.fresh;
        let again = &self.queues.again;
        let untried = if failures.pauses.is_multiple_of(2) {
            fresh.first()
        } else {
            fresh.last()
        };
        untried
            .or_else(|| again.first_after(failures.last))
            .or_else(|| again.first())
    }

    /// The paused workers, each with the end of its pause.
    pub(in crate::mail) fn legacy_pauses(&self) -> impl Iterator<Item = (&Path, Duration)> {
        self.failing
            .iter()
            .filter_map(|path| Some((path, self.workers[path].failing()?.paused_until?)))
    }

    pub(in crate::mail) fn end_legacy_pauses(&mut self, now: Duration) {
        let due: Vec<Path> = self
            .legacy_pauses()
            .filter(|(_, until)| *until <= now)
            .map(|(path, _)| path.clone())
            .collect();
        for path in due {
            self.worker(&path, |worker| {
                Arc::make_mut(worker.failures.get_or_insert_default()).paused_until = None;
            });
        }
    }
}

impl Worker {
    /// The worker's failures since its last success, if they have made it sick.
    pub fn failing(&self) -> Option<&Failures> {
        self.failures.as_deref().filter(|failures| failures.sick)
    }
}
