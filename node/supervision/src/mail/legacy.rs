//! Handles failed messages as the state machine did before version 7.
//! Voters need it to replay older logs, so nothing in here may change.
//!
//! From version 7 on, the fields that this code uses are empty, so most of the functions below do nothing. The others
//! are called only if [`Mail::is_legacy`] holds.

mod choice;
mod crashes;
mod failures;
mod node_losses;

use std::sync::Arc;

use pando_protocol::ids::Path;

use self::crashes::Finding;
use super::choice::Choice;
use super::context::Mail;
use super::{Mailbox, State, Suspicion};

impl Mail<'_> {
    /// Decides the blame that is due, and then chooses the next messages and their worker.
    pub(super) fn legacy_next_choice(&mut self, at: &Path) -> Option<Choice> {
        self.judge(at);
        choice::choose(self.delivering_mailbox(at)?, &self.tried_elsewhere(at), self.now())
    }

    /// Marks a message as delivered, if it has a failure record.
    pub(super) fn legacy_delivered(&mut self, at: &Path, number: u64) {
        let message = self.mailbox(at).messages.get_mut(number);
        if let Some(failure_record) = message.and_then(|message| message.failure_record.as_mut()) {
            Arc::make_mut(failure_record).delivered = true;
        }
    }

    /// Clears a message of the suspicion of a crash, because a worker has survived it and reported a result.
    pub(super) fn legacy_survived(&mut self, at: &Path, number: u64) {
        self.absolve(at, number, Finding::Innocent);
    }

    /// Closes the undecided crashes that a message was involved in, without a charge. Call this before the message
    /// becomes a dead letter or is purged.
    pub(super) fn legacy_leaves(&mut self, at: &Path, number: u64) {
        self.absolve(at, number, Finding::Unknown);
        self.close_strikes(at, number, None);
    }

    /// Decides who is charged for earlier crashes on a message that `worker` has now handled. Call this before the
    /// message leaves the mailbox.
    pub(super) fn legacy_handled(&mut self, at: &Path, number: u64, worker: &Path) {
        self.close_strikes(at, number, Some(worker));
    }

    /// Ends the series of failures and crashes of a worker that has just handled a message.
    pub(super) fn legacy_succeeded(&mut self, at: &Path, worker: &Path) {
        if let Some(failures) = self.mailbox(at).worker(worker, |worker| worker.failures.take()) {
            self.end_failures(at, worker, &failures);
        }
        self.worker_is_well(at, worker);
    }

    /// Closes all crashes whose blame is undecided, without a charge, before the cluster moves to version 7 of the
    /// state machine. Waiting messages that a worker crashed on together are then retried in halves.
    pub fn close_legacy_cases(&mut self) {
        let has_cases = |mailbox: &Mailbox| {
            !mailbox.accusations.is_empty()
                || mailbox
                    .workers
                    .values()
                    .any(|worker| !worker.streak.is_empty() || worker.failures.is_some())
        };
        let mail = self.cluster.mail.iter().filter(|(_, mailbox)| has_cases(mailbox));
        for (at, before) in mail
            .map(|(at, mailbox)| (at.clone(), Arc::clone(mailbox)))
            .collect::<Vec<_>>()
        {
            self.mail_changed(&at);
            before
                .workers
                .keys()
                .for_each(|worker| self.legacy_worker_replaced(worker));
            for case in before.accusations.values() {
                for number in &case.open {
                    self.absolve(&at, *number, Finding::Unknown);
                    let half = u32::try_from(case.open.len().div_ceil(2)).unwrap_or(u32::MAX);
                    let mailbox = self.mailbox(&at);
                    let state = mailbox.messages.get(*number).map(|message| message.state);
                    if !matches!(state, Some(State::Held(_))) {
                        mailbox.failure_record(*number, |failure_record| {
                            failure_record.suspicion = Suspicion::Among(half);
                        });
                    }
                }
            }
        }
    }
}
