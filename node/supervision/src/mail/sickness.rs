//! A worker is *sick* if it fails or crashes on one message after another. See `docs/failed-messages.md`.
//!
//! The messages of a sick worker are charged as usual. But the worker pauses between messages, so that it does not
//! quickly use up the attempts of all of them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::mail::{AttemptEnd, DeathKind};

use super::context::Mail;
use super::results::{LONGEST_REST, rest_after};
use super::{Mailbox, Setbacks};
use crate::state::event_facts::{EventFacts, Recovery};
use crate::state::subtree::entries_within;
use crate::state::text::clipped;

/// A message on its last attempt becomes a dead letter if it fails again. The sick workers of a mailbox together get at
/// most one such message per interval of this length. This limits how many dead letters an outage causes.
const LAST_ATTEMPT_EVERY: Duration = Duration::from_secs(60);

impl Mail<'_> {
    /// Records that a worker has failed or crashed on a message, and pauses the worker if it is sick. Call this before
    /// the message becomes a dead letter.
    pub(super) fn note_setback(&mut self, at: &Path, worker: &Path, number: u64, how: AttemptEnd, error: &str) {
        let now = self.now();
        let since = self.wall;
        let mailbox = self.mailbox(at);
        let first = || Setbacks {
            since,
            spent_before: mailbox.spent(),
            ..Setbacks::default()
        };
        let mut setbacks = mailbox.workers[worker]
            .setbacks
            .as_deref()
            .cloned()
            .unwrap_or_else(first);
        setbacks.has_crashed |= how == AttemptEnd::Crashed;
        if !setbacks.is_sick {
            setbacks.messages.insert(number);
            setbacks.is_sick = setbacks.messages.len() >= mailbox.spec.suspect_after as usize;
        }
        if setbacks.is_sick && mailbox.workers[worker].held() == 0 {
            setbacks.pauses = setbacks.pauses.saturating_add(1);
            setbacks.paused_until = Some(now + rest_after(setbacks.pauses));
        }
        // Decide whether to add an event that the worker is sick. These events are rate-limited, because a worker may
        // often be sick for just a moment. But a sick worker's pause between messages grows with each failure, and once
        // that pause has reached its maximum, the sickness is always reported.
        let lasts = rest_after(setbacks.pauses) == LONGEST_REST;
        if setbacks.is_sick && !setbacks.is_announced && (mailbox.throttle.allows_sick(now) || lasts) {
            setbacks.is_announced = true;
            let messages = setbacks.messages.len() as u64;
            let error = clipped(error, 200).into();
            self.report(
                worker,
                EventFacts::WorkerSick {
                    mailbox: at.clone(),
                    messages,
                    error,
                },
            );
        }
        self.mailbox(at)
            .worker(worker, |worker| worker.setbacks = Some(Arc::new(setbacks)));
    }

    /// Forgets the failures and crashes of a worker that has succeeded or is replaced. If the worker was sick, an event
    /// reports its recovery, unless the sickness was too brief to matter.
    pub(super) fn end_setbacks(&mut self, at: &Path, worker: &Path, recovery: Recovery) {
        let wall = self.wall;
        let mailbox = self.mailbox(at);
        let Some(own) = mailbox
            .worker(worker, |worker| worker.setbacks.take())
            .filter(|own| own.is_sick)
        else {
            return;
        };
        mailbox.next_last_attempt = Duration::ZERO;
        // Several workers may be sick from one outage. The event for the first one that recovers says how many messages
        // became dead letters during the whole outage. So find when the first of the workers began to fail. Also
        // restart the other workers' counts of dead letters, so that their events do not include the same ones.
        let spent = mailbox.spent();
        let mut first = (own.spent_before, own.since);
        let mut is_announced = own.is_announced;
        let has_unreported = |path: &&Path| {
            mailbox.workers[*path]
                .setbacks
                .as_ref()
                .is_some_and(|other| other.spent_before < spent)
        };
        for other in mailbox
            .watched
            .iter()
            .filter(has_unreported)
            .cloned()
            .collect::<Vec<_>>()
        {
            mailbox.worker(&other, |other| {
                if let Some(setbacks) = other.setbacks.as_mut().map(Arc::make_mut) {
                    first = first.min((setbacks.spent_before, setbacks.since));
                    is_announced |= setbacks.is_announced;
                    setbacks.spent_before = spent;
                    setbacks.since = wall;
                }
            });
        }
        let dead = spent - first.0;
        let since = first.1;
        let has_lasted = u128::from(wall.saturating_sub(since)) >= LONGEST_REST.as_millis();
        let is_news = is_announced || (dead > 0 && has_lasted);
        if !is_news {
            return;
        }
        self.report(
            worker,
            EventFacts::WorkerWell {
                mailbox: at.clone(),
                recovery,
                dead_letters: dead,
                since,
            },
        );
    }

    /// Call this before a delivery. If a sick worker gets a message that is on its last attempt, no sick worker of this
    /// mailbox gets another such message for `LAST_ATTEMPT_EVERY`.
    pub(super) fn note_last_attempt(&mut self, at: &Path, number: u64, worker: &Path) {
        let now = self.now();
        let mailbox = self.mailbox(at);
        if mailbox.watched.contains(worker) && mailbox.is_last_attempt(number) {
            mailbox.next_last_attempt = now + LAST_ATTEMPT_EVERY;
        }
    }

    /// Sick workers get only one message per minute that a further failure would make a dead letter. This lets the
    /// workers at or below `path` have the next such message at once, because an operator restarts them.
    pub fn allow_last_attempts(&mut self, path: &Path) {
        let within = entries_within(&self.cluster.mail, path).map(|(at, _)| at.clone());
        for at in within.chain(self.mailbox_with(path)).collect::<Vec<_>>() {
            if !std::mem::take(&mut self.mailbox(&at).next_last_attempt).is_zero() {
                self.mail_changed(&at);
            }
        }
    }

    /// Ends the expired pauses of a mailbox's workers. A worker pauses while it is sick, or after a crash to test
    /// whether it also crashes without messages.
    pub(super) fn end_pauses(&mut self, at: &Path) {
        let now = self.now();
        let is_over = |until: Option<Duration>| until.is_some_and(|until| until <= now);
        let ends = self
            .mailbox(at)
            .worker_index
            .pause_ends
            .iter()
            .take_while(|(end, _)| *end <= now);
        for path in ends.map(|(_, path)| path.clone()).collect::<BTreeSet<_>>() {
            let worker = Arc::clone(&self.mailbox(at).workers[&path]);
            if worker.quiet.as_ref().is_some_and(|quiet| is_over(quiet.until)) {
                self.pass_quiet(at, &path);
            } else if worker
                .setbacks
                .as_ref()
                .is_some_and(|setbacks| is_over(setbacks.paused_until))
            {
                let end = |setbacks: &mut Arc<Setbacks>| Arc::make_mut(setbacks).paused_until = None;
                self.mailbox(at)
                    .worker(&path, |worker| worker.setbacks.iter_mut().for_each(end));
            }
        }
    }
}

impl Mailbox {
    /// Whether one more charged attempt can make the message a dead letter.
    pub fn is_last_attempt(&self, number: u64) -> bool {
        self.messages
            .get(number)
            .is_some_and(|message| self.spec.is_spent(message.charged() + 1, message.crashes() + 1))
    }

    /// The times at which a mailbox must wake up for its paused or sick workers: when the earliest pause ends, and when
    /// a sick worker may again get a message that is on its last attempt.
    pub(super) fn pause_ends(&self, now: Duration) -> impl Iterator<Item = Duration> {
        let own = self.worker_index.pause_ends.get_min().map(|(end, _)| *end).into_iter();
        own.chain(Some(self.next_last_attempt).filter(|at| *at > now && !self.watched.is_empty()))
    }

    /// The number of messages that have ever become dead letters by reaching `max_attempts`.
    fn spent(&self) -> u64 {
        self.counters
            .died
            .get(&DeathKind::Attempts)
            .copied()
            .unwrap_or_default()
    }
}
