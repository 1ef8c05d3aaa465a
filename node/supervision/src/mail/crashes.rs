//! Decides what is charged if a worker's run ends while it holds messages. See `docs/failed-messages.md`.
//!
//! ```text
//!   the worker had started  one message ──► the message is charged, and is retried alone
//!                           several     ──► they are suspects, and are retried in two halves
//!                           none        ──► the quiet test: its next run gets no message for a second
//!                                             it survives ──► as if it had started all messages that it held
//!                                             it dies too ──► the restart budget is charged, not the messages
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::cause::{CauseChain, CauseClass};
use pando_protocol::ids::Path;
use pando_protocol::mail::AttemptEnd;

use super::context::Mail;
use super::{Delivery, Mailbox, Message, Payer, Quiet, Suspicion, Worker};
use crate::state::cluster::{Run, StopReason};
use crate::state::run_end::RunEnd;

/// The length of the quiet test. If a run survives this long without messages, the worker does not crash by itself.
pub(super) const QUIET_FOR: Duration = Duration::from_secs(1);

/// Whether the end of a worker's run is blamed on its messages, on the worker, or on neither.
#[derive(Debug, Default)]
pub(crate) struct Blame {
    /// If messages are blamed: the text for the worker's history that says what was charged.
    pub messages: Option<String>,
    /// Whether the restart budget is charged although a message is blamed too.
    pub is_evidence_against_worker: bool,
    /// Whether the run exited normally after it had handled messages.
    pub is_recycled: bool,
}

impl Mail<'_> {
    /// Returns the messages of a worker's ended run to the mailbox, and decides which of them are blamed. `is_ruled` is
    /// set if the exit matches an `on_exit` rule with `stop` or `escalate`.
    pub fn worker_over(
        &mut self,
        worker: &Path,
        run: &Run,
        over: &RunEnd,
        cause: &Arc<CauseChain>,
        is_ruled: bool,
    ) -> Blame {
        let (started, unstarted): (&[u64], &[u64]) = match over {
            RunEnd::Exited { started, exit } => (started, &exit.unstarted),
            _ => (&[], &[]),
        };
        if self.is_legacy() {
            return Blame {
                messages: self.legacy_worker_over(worker, run, started, cause, is_ruled),
                ..Blame::default()
            };
        }
        let Some(at) = &self.mailbox_with(worker) else { return Blame::default() };
        self.mail_changed(at);
        let class = cause.outermost().map(|cause| cause.class);
        let excuse = run.stopping.map(StopReason::as_str).or(is_ruled.then_some("a rule of on_exit is for its exit"));
        if excuse.is_none() && matches!(class, Some(CauseClass::Crash | CauseClass::Normal | CauseClass::Unhealthy)) {
            self.fail_quiet(at, worker);
        } else {
            self.call_off_quiet(at, worker);
        }
        let mailbox = self.mailbox(at);
        let was_searching = mailbox.searcher.take_if(|searcher| searcher == worker).is_some();
        let ended = mailbox.worker(worker, |worker| worker.run.take_if(|known| known.incarnation == run.incarnation));
        let Some(ended) = ended else { return Blame::default() };
        let is_recycled = class == Some(CauseClass::Normal) && ended.has_handled;
        // If the worker had started nothing, only a crash or a hang casts suspicion on its messages.
        let has_crashed = !is_recycled && class != Some(CauseClass::ReaperLost);
        let unstarted = if excuse.is_none() && (has_crashed || !started.is_empty()) { unstarted } else { &[] };
        let involved: BTreeSet<&u64> = started.iter().chain(unstarted).collect();
        let (mut suspects, mut has_started) = (Vec::new(), false);
        for (delivery, number) in &ended.held {
            let session = self.cluster.session_mut(&run.node, run.session);
            let Some(held) = session.and_then(|session| session.deliveries.remove(delivery)) else { continue };
            self.end_trial(at, *number);
            if involved.contains(delivery) && excuse.is_none() {
                has_started = has_started || started.contains(delivery);
                suspects.push(held);
                continue;
            }
            if let Some(why) = excuse.filter(|_| involved.contains(delivery)) {
                self.note_attempt(
                    at,
                    *number,
                    self.attempt(&held, &run.node, AttemptEnd::Returned, why, Payer::Nobody),
                );
            }
            self.put_back(at, *number, false);
        }
        if suspects.is_empty() {
            return Blame { is_recycled, ..Blame::default() };
        }
        let mailbox = self.mailbox(at);
        if was_searching || mailbox.searcher.is_none() {
            // The next run of this worker starts empty, so no other worker has to be emptied for the suspects.
            mailbox.searcher = Some(worker.clone());
        }
        // This worker does not report starts, so it may have exited before it began the message. The message is not
        // charged, and its retry on the next run shows whether it is poison.
        if let [held] = suspects.as_slice()
            && is_recycled
            && !ended.readiness.starts
        {
            self.excuse_for_now(held, run, cause);
            return Blame { is_recycled, ..Blame::default() };
        }
        self.accuse(&suspects, has_started, run, cause)
    }

    fn excuse_for_now(&mut self, held: &Delivery, run: &Run, cause: &CauseChain) {
        let (at, number) = (&held.mailbox, held.message);
        self.note_attempt(at, number, self.crash_attempt(held, run, cause, Payer::Nobody));
        self.mailbox(at).failure_record(number, |failure_record| {
            (failure_record.accused, failure_record.suspicion) = (true, Suspicion::Among(1))
        });
        self.put_back(at, number, false);
    }

    fn accuse(&mut self, suspects: &[Delivery], has_started: bool, run: &Run, cause: &CauseChain) -> Blame {
        let Delivery { mailbox: at, worker, message: first, .. } = &suspects[0];
        let mailbox = self.mailbox(at);
        let (message, is_alone) = (&mailbox.messages[*first], suspects.len() == 1);
        let is_evidence_against_worker =
            is_alone && mailbox.workers[worker].is_sick() && !has_crashed_a_worker(message);
        let what = match is_alone {
            true => format!("message {} of {at}", message.content.shown_id(*first)),
            false => format!("{} messages of {at}", suspects.len()),
        };
        for held in suspects {
            self.note_attempt(at, held.message, self.crash_attempt(held, run, cause, Payer::Undecided));
            self.mailbox(at).failure_record(held.message, |failure_record| {
                (failure_record.accused, failure_record.undecided) = (true, 1)
            });
        }
        let messages: Vec<u64> = suspects.iter().map(|held| held.message).collect();
        let payer = if !has_started {
            messages.iter().for_each(|number| self.put_back(at, *number, false));
            self.mailbox(at).worker(worker, |worker| worker.quiet = Some(Arc::new(Quiet { messages, until: None })));
            format!("nobody: it had got {what} and started none, so its next run gets none for a second")
        } else {
            self.convict(at, worker, messages);
            match is_alone {
                true => format!("nobody: {what}, which it worked on, pays"),
                false => format!("nobody: it worked on {what}, and these are retried in two halves"),
            }
        };
        Blame { messages: Some(payer), is_evidence_against_worker, is_recycled: false }
    }

    /// Blames a crash of the worker on these messages. A single one is charged, and several become suspects. Messages
    /// that have been purged since the crash are skipped.
    fn convict(&mut self, at: &Path, worker: &Path, messages: Vec<u64>) {
        let (payer, suspicion) = match messages.len() {
            1 => (Payer::Message, Suspicion::Culprit),
            count => (Payer::OneOfSeveral, Suspicion::Among(u32::try_from(count.div_ceil(2)).unwrap_or(u32::MAX))),
        };
        // Count the crash against the worker under the oldest message. Consecutive crashes in one search share that
        // message, so they count only once towards `suspect_after`.
        if let Some(oldest) = messages.iter().min() {
            let failure_record =
                self.mailbox(at).messages.get(*oldest).and_then(|message| message.failure_record.as_ref());
            let why = failure_record
                .and_then(|failure_record| failure_record.attempts.last())
                .map(|attempt| attempt.why.clone());
            self.note_setback(at, worker, *oldest, AttemptEnd::Crashed, &why.unwrap_or_default());
        }
        for number in messages {
            if self.settle_doubt(at, number, payer) {
                self.mailbox(at).failure_record(number, |failure_record| failure_record.suspicion = suspicion);
                self.put_back(at, number, payer == Payer::Message);
            }
        }
    }

    /// Decides what is charged for a message's last crash. Returns `false` if that was already decided.
    pub(super) fn settle_doubt(&mut self, at: &Path, number: u64, payer: Payer) -> bool {
        let (is_legacy, mailbox) = (self.is_legacy(), self.mailbox(at));
        if is_legacy || mailbox.messages.get(number).is_none_or(|message| message.counted() == message.charged()) {
            return false;
        }
        mailbox.failure_record(number, |failure_record| {
            failure_record.undecided = 0;
            failure_record.attempts.last_mut().into_iter().for_each(|attempt| Arc::make_mut(attempt).payer = payer);
        });
        match payer {
            Payer::Message => self.charge_message(at, number),
            Payer::OneOfSeveral => mailbox.counters.several += 1,
            Payer::Worker => mailbox.counters.worker_paid += 1,
            _ => mailbox.counters.unpaid += 1,
        }
        true
    }

    /// Ends the quiet test of a worker that has survived a second without messages. Its messages are blamed for the
    /// crash.
    pub(super) fn pass_quiet(&mut self, at: &Path, worker: &Path) {
        if let Some(quiet) = self.mailbox(at).worker(worker, |worker| worker.quiet.take()) {
            self.convict(at, worker, quiet.messages.clone());
        }
    }

    /// Clears the messages of a worker that died during its quiet test, and blames the worker. Its next run is tested
    /// again.
    fn fail_quiet(&mut self, at: &Path, worker: &Path) {
        let quiet = self.mailbox(at).worker(worker, |worker| worker.quiet.as_mut().map(std::mem::take));
        self.release(at, quiet, Payer::Worker);
    }

    /// Cancels the quiet test of a worker that was stopped or lost. Nothing is charged for the crash.
    pub(super) fn call_off_quiet(&mut self, at: &Path, worker: &Path) {
        let quiet = self.mailbox(at).worker(worker, |worker| worker.quiet.take());
        self.release(at, quiet, Payer::Nobody);
    }

    fn release(&mut self, at: &Path, quiet: Option<Arc<Quiet>>, payer: Payer) {
        for number in quiet.iter().flat_map(|quiet| &quiet.messages) {
            if self.settle_doubt(at, *number, payer) {
                self.put_back(at, *number, false);
            }
        }
    }

    /// Clears `Mailbox::searcher` once no suspects are left, so that the next worker that crashes can run the next
    /// search.
    pub(super) fn end_search_if_over(&mut self, at: &Path) {
        let Some(mailbox) = self.cluster.mailbox(at).filter(|mailbox| mailbox.queues.suspects.is_empty()) else {
            return;
        };
        let Some(searcher) = &mailbox.searcher else { return };
        let is_busy = |worker: &Arc<Worker>| worker.quiet.is_some() || worker.run.as_ref().is_some_and(|run| run.alone);
        if !mailbox.workers.get(searcher).is_some_and(is_busy) {
            self.mailbox(at).searcher = None;
        }
    }

    /// Cancels the quiet test and the search of each worker whose next run cannot start now, if another worker is
    /// ready. Otherwise their messages would wait for that run.
    pub(super) fn stop_waiting_for_absent_workers(&mut self, at: &Path) {
        let Some(mailbox) = self.cluster.mailbox(at) else { return };
        let is_absent = |path: &&Path| {
            self.cluster
                .run(path)
                .is_none_or(|run| run.stopping.is_some() || run.awaits_dependency() || self.cluster.is_unreachable(run))
        };
        let quiet = mailbox.worker_index.quiet.iter();
        let absent: Vec<Path> = quiet.chain(&mailbox.searcher).filter(is_absent).cloned().collect();
        if !absent.is_empty() && mailbox.has_ready_worker() {
            for worker in absent {
                self.mailbox(at).searcher.take_if(|searcher| *searcher == worker);
                if self.mailbox(at).watched.contains(&worker) {
                    self.call_off_quiet(at, &worker);
                }
            }
        }
    }
}

impl Mailbox {
    fn has_ready_worker(&self) -> bool {
        self.well > 0 || self.workers.values().any(|worker| worker.is_ready())
    }
}

/// Whether the message has been charged for a crash, in any of its lives.
fn has_crashed_a_worker(message: &Message) -> bool {
    let mut attempts = message.failure_record.iter().flat_map(|failure_record| &failure_record.attempts);
    attempts.any(|attempt| attempt.how == AttemptEnd::Crashed && attempt.payer == Payer::Message)
}
