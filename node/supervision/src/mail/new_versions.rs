//! Judges a new version of a worker by new messages, and ends the retry delays that the old version caused.

use pando_protocol::ids::Path;

use super::context::Mail;
use super::sickness::Fault;
use super::{Chore, CrashRation, Delivery, Payer, State};
use crate::state::rollouts::ReplacementStage;
use crate::state::subtree::entries_within;
use crate::versions::{JUDGE_BY_NEW_MESSAGES, NEW_VERSION_ENDS_DELAYS};

impl Mail<'_> {
    /// Records that a worker restarts with a new spec.
    pub fn worker_updated(&mut self, worker: &Path) {
        self.worker_replaced(worker);
        if self.cluster.follows(NEW_VERSION_ENDS_DELAYS)
            && let Some(at) = self.mailbox_with(worker)
        {
            self.mailbox(&at).awaits_new_version = true;
        }
        // The mailbox does not list a sleeper that has never run.
        let sleeping = self.cluster.sleeping_mailbox_of(worker);
        if let Some(at) = sleeping.filter(|at| self.cluster.mail.contains_key(at)) {
            self.mailbox(&at).awaits_new_version = true;
            self.mail_changed(&at);
        }
    }

    /// Call this when a sleeper has got a version with which another worker has passed. That counts as getting ready.
    pub fn sleeper_switched(&mut self, worker: &Path) {
        if let Some(at) = self
            .cluster
            .mailbox_of(worker)
            .filter(|at| self.cluster.mail.contains_key(at))
        {
            self.end_delays_if_updated(&at);
            self.mail_changed(&at);
        }
    }

    /// Call this when a worker is ready. The delays end only if no worker of the old version is left, so a rolling
    /// update costs each message one attempt, whatever the size of the pool.
    pub(super) fn end_delays_if_updated(&mut self, at: &Path) {
        if !self.mailbox(at).awaits_new_version {
            return;
        }
        // An update takes the workers in their order, so the scan is left for its end.
        let processes = self.cluster.rollouts.processes();
        let is_outdated = |stage: &ReplacementStage| matches!(stage, ReplacementStage::Outdated { .. });
        let last = self.cluster.mailbox(at).and_then(|mailbox| mailbox.workers.get_max());
        let last = last.and_then(|(path, _)| processes.get(path));
        let all = entries_within(processes, at).map(|(_, process)| process);
        if last.into_iter().chain(all).any(|process| is_outdated(&process.stage)) {
            return;
        }
        let mailbox = self.mailbox(at);
        mailbox.awaits_new_version = false;
        mailbox.crash_ration = CrashRation::default();
        if !mailbox.queues.delayed.is_empty() && mailbox.closed.is_none() {
            mailbox.begin_chore(Chore::EndDelays);
            self.advance_chores(at);
        }
        self.allow_last_attempts(at);
    }

    /// Ends the wait of a message for `retry_delay`. A requested delay, the pace of a redrive and the pause after a
    /// node loss have other reasons, so they stay.
    pub(super) fn end_retry_delay(&mut self, at: &Path, number: u64) {
        let mailbox = self.mailbox(at);
        let Some(message) = mailbox.messages.get(number) else {
            return;
        };
        let last = message
            .failure_record
            .as_ref()
            .and_then(|record| record.attempts.last());
        if matches!(message.state, State::Delayed(_))
            && last.is_some_and(|attempt| attempt.payer == Payer::Message)
            && !message.is_prompt()
            && mailbox.closed.is_none()
        {
            self.requeue(at, number, None);
        }
    }

    /// Counts a reported failure for a rolling update. Call this before the message is charged.
    pub(super) fn doubt_for_failure(&mut self, held: &Delivery, fault: Fault) {
        // A handler may ask for delays in its normal work.
        if self.is_telling(held) && !(fault == Fault::RequestedDelay && self.is_proven(held)) {
            self.mailbox(&held.mailbox).worker(&held.worker, |worker| {
                worker.doubts.failed = worker.doubts.failed.saturating_add(1);
            });
        }
    }

    /// Counts a rejection for a rolling update. A run that has succeeded may reject as many messages as it likes.
    pub(super) fn doubt_for_rejection(&mut self, held: &Delivery) {
        if self.is_telling(held) && !self.is_proven(held) {
            self.mailbox(&held.mailbox).worker(&held.worker, |worker| {
                worker.doubts.rejected = worker.doubts.rejected.saturating_add(1);
            });
        }
    }

    /// Whether the message is new, and its worker is not an old version that is stopping.
    fn is_telling(&self, held: &Delivery) -> bool {
        self.cluster.follows(JUDGE_BY_NEW_MESSAGES)
            && self
                .cluster
                .mailbox(&held.mailbox)
                .is_some_and(|mailbox| mailbox.is_new(held.message) && mailbox.workers[&held.worker].is_ready())
    }

    fn is_proven(&self, held: &Delivery) -> bool {
        let run = self.cluster.run(&held.worker);
        run.is_some_and(|run| self.has_succeeded(&held.worker, run))
    }
}
